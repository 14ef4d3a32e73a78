# Three nodes in Kubernetes. These manifests are tested against the schemas of Kubernetes (deploy/test.py), but
# have not run in a cluster yet.
#
# The image is not published. Build it, push it to your registry, and set `image` below to that name:
#
#   docker build -t REGISTRY/shoal:0.3.0 . && docker push REGISTRY/shoal:0.3.0
#   kubectl create secret generic shoal --from-literal=cluster="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply -f deploy/kubernetes/shoal.yaml
#   kubectl exec shoal-0 -- shoal connect-info
#
# If you increase `replicas`, the new nodes join by themselves. Before you decrease it, let the last nodes
# leave:
#
#   kubectl exec shoal-0 -- shoal cluster leave shoal-3 --wait
apiVersion: v1
kind: Service
metadata:
  name: shoal-ring
  labels: { app: shoal }
spec:
  # Gives each pod a DNS name, also before the pod is ready: a node becomes ready only after the others have
  # found it.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: shoal }
  ports:
    - { name: quic, port: 7400, protocol: UDP }
---
apiVersion: v1
kind: Service
metadata:
  name: shoal
  labels: { app: shoal }
spec:
  selector: { app: shoal }
  ports:
    - { name: quic, port: 7400, protocol: UDP }
    - { name: http, port: 7400, protocol: TCP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shoal
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: shoal } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shoal
  labels: { app: shoal }
spec:
  serviceName: shoal-ring
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: shoal } }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  template:
    metadata:
      labels: { app: shoal }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "7400" }
    spec:
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: { matchLabels: { app: shoal } }
      containers:
        - name: shoal
          image: shoal:0.3.0
          args: [server]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: SHOAL_NAME, value: $(POD) }
            - { name: SHOAL_ZONE, value: $(POD) }
            - { name: SHOAL_LISTEN, value: "0.0.0.0:7400" }
            - { name: SHOAL_ADVERTISE_PEER, value: "$(POD).shoal-ring.$(NAMESPACE).svc:7400" }
            # There are two seeds, because a seed that has lost its disk must learn from the other one that the
            # cluster exists.
            - { name: SHOAL_SEEDS, value: "shoal-0.shoal-ring:7400,shoal-1.shoal-ring:7400" }
            - { name: SHOAL_EXPECT, value: "3" }
            # The JSON API serves only host names that the node knows. These are the names of the service.
            - { name: SHOAL_WEB_ORIGINS, value: "http://shoal:7400,http://shoal.$(NAMESPACE).svc:7400" }
          ports:
            - { name: quic, containerPort: 7400, protocol: UDP }
            - { name: http, containerPort: 7400, protocol: TCP }
          startupProbe: { httpGet: { path: /healthz, port: http }, periodSeconds: 2, failureThreshold: 150 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          # The last node stays in the Service, for the status and for requests that need one replica.
          readinessProbe: { httpGet: { path: "/readyz?exclude=peers", port: http }, periodSeconds: 5, timeoutSeconds: 5 }
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/shoal }
            - { name: secret, mountPath: /secret, readOnly: true }
            # Commands that run in the container store their sessions here.
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: { sizeLimit: 64Mi } }
        - { name: secret, secret: { secretName: shoal } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 20Gi } }
