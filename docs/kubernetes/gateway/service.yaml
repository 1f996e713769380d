# Sends clients to any ready gateway.
apiVersion: v1
kind: Service
metadata:
  name: dmt-gateway
  labels:
    app.kubernetes.io/name: dmt-gateway
spec:
  selector:
    app.kubernetes.io/name: dmt-gateway
  ports:
    - name: https
      port: 7170
      targetPort: https
