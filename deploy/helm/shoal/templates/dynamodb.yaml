{{- $gateway := .Values.dynamodb }}
{{- if $gateway.enabled }}
{{- if not (or $gateway.tlsSecretName $gateway.trustedProxies) }}
{{- fail "the gateways need dynamodb.tlsSecretName or dynamodb.trustedProxies" }}
{{- end }}
{{- $name := print .Release.Name "-dynamodb" }}
{{- $secret := $gateway.secretName | default $name | quote }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  replicas: {{ $gateway.replicas }}
  selector:
    matchLabels: {{- include "shoal.dynamodbLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "shoal.dynamodbLabels" . | nindent 8 }}
    spec:
      {{- include "shoal.pod" . | nindent 6 }}
      # The pause below, and the longest request.
      terminationGracePeriodSeconds: 65
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "shoal.dynamodbLabels" . | nindent 14 }}
      containers:
        - name: dynamodb
          {{- include "shoal.container" . | nindent 10 }}
          args:
            - dynamodb
            - --listen=0.0.0.0:7398
            {{- if $gateway.tlsSecretName }}
            - --http-cert-file=/tls/tls.crt
            - --http-key-file=/tls/tls.key
            {{- end }}
          env:
            - { name: SHOAL_URL, valueFrom: { secretKeyRef: { name: {{ $secret }}, key: url } } }
            - { name: SHOAL_DYNAMODB_SECRET_FILE, value: /secret/secret }
            - { name: SHOAL_TRUSTED_PROXIES, value: {{ join "," $gateway.trustedProxies | quote }} }
          ports:
            - { name: dynamodb, containerPort: 7398 }
          livenessProbe: { httpGet: { path: /healthz, port: 7398 }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /readyz, port: 7398 }, periodSeconds: 2, timeoutSeconds: 5 }
          # Kubernetes stops a pod and removes it from the Service at the same time. Requests still
          # arrive for a moment.
          lifecycle: { preStop: { sleep: { seconds: 10 } } }
          resources: {{ toJson $gateway.resources }}
          volumeMounts:
            - { name: secret, mountPath: /secret, readOnly: true }
            {{- if $gateway.tlsSecretName }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
      volumes:
        - { name: secret, secret: { secretName: {{ $secret }} } }
        {{- with $gateway.tlsSecretName }}
        - { name: tls, secret: { secretName: {{ quote . }} } }
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  selector: {{- include "shoal.dynamodbLabels" . | nindent 4 }}
  ports:
    - { name: dynamodb, port: 7398 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "shoal.dynamodbLabels" . | nindent 6 }}
{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "shoal.labels" . | fromYaml) .Values.podMonitor.labels | toJson }}
spec:
  jobLabel: app.kubernetes.io/component
  selector:
    matchLabels: {{- include "shoal.dynamodbLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: dynamodb
{{- end }}
{{- end }}
