# Makes the Grafana of docker-compose.yml load the dashboard in deploy/grafana.
apiVersion: 1
providers:
  - name: Shoal
    type: file
    options: { path: /etc/grafana/dashboards }
