# Draining nodes evicts one gateway at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dmt-gateway
  labels:
    app.kubernetes.io/name: dmt-gateway
spec:
  maxUnavailable: 1
  # No gateway is ready while all clusters are down. That must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: dmt-gateway
