# Updates and drains of nodes evict a ready member only while all others are ready, which keeps the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dmt
  labels:
    app.kubernetes.io/name: dmt
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: dmt
