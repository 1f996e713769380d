apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dmt
  labels:
    app.kubernetes.io/name: dmt
spec:
  replicas: 3
  serviceName: dmt-members
  # No member is ready without a quorum, so starting them in order would deadlock.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and with Parallel it deletes a pod while another is
  # down. Evict the pods instead, as docs/containers.md shows.
  updateStrategy:
    type: OnDelete
    # Clears the default of an existing StatefulSet, which would make OnDelete invalid.
    rollingUpdate: null
  selector:
    matchLabels:
      app.kubernetes.io/name: dmt
  template:
    metadata:
      labels:
        app.kubernetes.io/name: dmt
    spec:
      automountServiceAccountToken: false
      # Service links would add variables named DMT_*, the prefix of dmt's settings.
      enableServiceLinks: false
      # The preStop delay, up to 30 s for the member to stop, and a margin.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Makes the volume writable and the certificates readable.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        # Two members on one node would lose the quorum with that node.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: dmt
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dmt
      containers:
        - name: dmt
          image: dmt
          args:
            - serve
            - --id=$(POD)
            # A subdirectory, which unlike the mount point can be deleted.
            - --dir=/data/dmt-data
            - --addr=:7171
            - --advertise=$(POD).$(DOMAIN):7171
            # These two stay the same with more replicas: further members join.
            - --join=dmt-0.$(DOMAIN):7171,dmt-1.$(DOMAIN):7171,dmt-2.$(DOMAIN):7171
            - --bootstrap-expect=3
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: dmt-members.$(NAMESPACE).svc
            # Variables, so that commands run by "kubectl exec" use them too.
            - name: DMT_CERT
              value: /etc/dmt/tls.crt
            - name: DMT_KEY
              value: /etc/dmt/tls.key
            - name: DMT_CA
              value: /etc/dmt/ca.crt
          ports:
            - name: https
              containerPort: 7171
          # A member may migrate or compact its file before it responds. This allows an hour.
          startupProbe:
            httpGet: {scheme: HTTPS, port: https, path: /healthz}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          # Succeeds without a quorum, so an outage does not restart the survivors.
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /healthz}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A ready member is a voter that keeps up, so the disruption budget counts those. Three failures
          # outlast an election, and three successes keep a member that soon crashes from counting.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
            successThreshold: 3
          lifecycle:
            # Keep serving until the Service has stopped sending connections here.
            preStop:
              sleep:
                seconds: 5
          # Enough for 5,000 classic histograms. docs/performance.md has the sizes for more.
          resources:
            requests:
              cpu: "1"
              memory: 1Gi
            # No CPU limit: throttling delays heartbeats.
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: data
              mountPath: /data
            # No subPath, which would hide a renewed certificate.
            - name: tls
              mountPath: /etc/dmt
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: dmt-tls
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # A year of 5,000 classic histograms with a pod label, and room to compact it.
            storage: 20Gi
