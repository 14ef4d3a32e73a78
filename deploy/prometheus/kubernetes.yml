# Prometheus for the Helm release `shoal` in the namespace `default`
# (docs/operations/kubernetes.md#monitoring). It needs the right to list and watch pods.
# tests/kubernetes tests this file.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: shoal
    scheme: https
    authorization: { credentials_file: token }
    # Pods are scraped at their IP addresses, and their certificates have the name of the Service.
    tls_config: { ca_file: ca.pem, server_name: shoal }
    kubernetes_sd_configs:
      - role: pod
        namespaces: { names: [default] }
        selectors: [{ role: pod, label: "app.kubernetes.io/instance=shoal,app.kubernetes.io/component=node" }]
    relabel_configs:
      - { source_labels: [__meta_kubernetes_pod_container_port_name], regex: https, action: keep }
      - { source_labels: [__meta_kubernetes_pod_name], target_label: instance }
