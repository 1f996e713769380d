# Grafana reads this file from provisioning/datasources. DMT_TOKEN in its environment is a token
# of role read, see docs/security.md; a cluster without tokens ignores it.
apiVersion: 1
datasources:
  - name: dmt
    uid: dmt
    type: prometheus
    access: proxy
    url: http://127.0.0.1:7171
    jsonData:
      httpMethod: POST
      timeInterval: 1m # a multiple of the senders' interval and of 10s, see docs/grafana.md
      manageAlerts: false
      disableRecordingRules: true
      httpHeaderName1: Authorization
    secureJsonData:
      httpHeaderValue1: Bearer $DMT_TOKEN
