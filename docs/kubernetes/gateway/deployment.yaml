apiVersion: apps/v1
kind: Deployment
metadata:
  name: dmt-gateway
  labels:
    app.kubernetes.io/name: dmt-gateway
spec:
  replicas: 2
  minReadySeconds: 10
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: dmt-gateway
  template:
    metadata:
      # Not the members' label, or their Services would send clients here.
      labels:
        app.kubernetes.io/name: dmt-gateway
    spec:
      automountServiceAccountToken: false
      # Service links would add variables named DMT_*, the prefix of dmt's settings.
      enableServiceLinks: false
      # The preStop delay, up to 15 s for requests in flight, and a margin.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Makes the certificates readable.
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dmt-gateway
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dmt-gateway
      containers:
        - name: dmt
          image: dmt
          args:
            - gateway
            - --addr=:7170
            # List your clusters. The first one is the StatefulSet in the directory above.
            - --cluster=eu=dmt-0.$(DOMAIN):7171,dmt-1.$(DOMAIN):7171,dmt-2.$(DOMAIN):7171
            - --cluster=us=us1.example.org:7171,us2.example.org:7171,us3.example.org:7171
            # All gateways behind one Service must write to the same cluster.
            - --write-to=eu
            - --cert=/etc/dmt/tls.crt
            - --key=/etc/dmt/tls.key
            - --ca=/etc/dmt/ca.crt
            - --cluster-ca=/etc/dmt/clusters.crt
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: dmt-members.$(NAMESPACE).svc
          ports:
            - name: https
              containerPort: 7170
          # Succeeds without any cluster, so an outage does not restart the gateways.
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /healthz}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # One ready cluster is enough. Three failures outlast an election.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            # Keep serving until the Service has stopped sending connections here.
            preStop:
              sleep:
                seconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 1Gi
            # Queries share a quarter of this limit. No CPU limit: merging comes in bursts.
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            # No subPath, which would hide a renewed certificate.
            - name: tls
              mountPath: /etc/dmt
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: dmt-gateway-tls
            defaultMode: 0440
