# Gives each member a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: dmt-members
  labels:
    app.kubernetes.io/name: dmt
spec:
  clusterIP: None
  # Members have to find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dmt
  ports:
    - name: https
      port: 7171
      targetPort: https
---
# Sends clients to any ready member.
apiVersion: v1
kind: Service
metadata:
  name: dmt
  labels:
    app.kubernetes.io/name: dmt
spec:
  selector:
    app.kubernetes.io/name: dmt
  ports:
    - name: https
      port: 7171
      targetPort: https
