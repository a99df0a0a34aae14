{{- define "tikv-pitr.job" }}
        # The rules and the dashboard need one job for each cluster. Long names and names with dots end with a digest.
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_label_tikv_pitr_io_process]
          regex: "(.+);(.+)-(coordinator|store-[0-9]+|sidecar|copy|follower)(-[0-9a-f]{10})?"
          targetLabel: job
          replacement: tikv-pitr/$1/$2
{{- end }}
{{- if .Values.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: tikv-pitr
  namespace: "{{ .Release.Namespace }}"
  labels: {{ toJson .Values.monitoringLabels }}
spec:
  selector:
    matchExpressions:
      - {key: tikv-pitr.io/process, operator: Exists}
  podMetricsEndpoints:
    - port: pitr-status
      {{- with .Values.podMonitorTls }}
      scheme: https
      tlsConfig: {{ toJson . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_tikv_pitr_io_process]
          regex: ".+-(copy|follower)(-[0-9a-f]{10})?"
          action: drop
        {{- include "tikv-pitr.job" . }}
    # These serve their metrics without TLS in every cluster.
    - port: pitr-status
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_tikv_pitr_io_process]
          regex: ".+-(copy|follower)(-[0-9a-f]{10})?"
          action: keep
        {{- include "tikv-pitr.job" . }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: tikv-pitr-operator
  namespace: "{{ .Release.Namespace }}"
  labels: {{ toJson .Values.monitoringLabels }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: tikv-pitr-operator
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        # Only the active replica responds. With `tikv-pitr` in the job, the others would raise TikvPitrProcess.
        - targetLabel: job
          replacement: pitr-operator
{{- end }}
{{- if .Values.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: tikv-pitr
  namespace: "{{ .Release.Namespace }}"
  labels: {{ toJson .Values.monitoringLabels }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: tikv-pitr-dashboard
  namespace: "{{ .Release.Namespace }}"
  labels: {{ toJson .Values.dashboardLabels }}
data:
  tikv-pitr.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
