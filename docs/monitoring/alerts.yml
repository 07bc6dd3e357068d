# Prometheus alerting rules. Validate with: promtool check rules alerts.yml
groups:
  - name: hubbub
    rules:
      - alert: HubbubDown
        expr: up{job="hubbub"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "Clients fail over to another server, if one is available. Run hubbubd status for details."
      - alert: HubbubRefusesClients
        expr: increase(hubbub_clients_refused_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections"
          description: "The server has reached max-clients, or is low on memory or file descriptors."
      - alert: HubbubSlowConsumers
        expr: increase(hubbub_slow_consumers_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is disconnecting slow consumers"
          description: "Run hubbub clients closed to list the affected clients."
      - alert: HubbubNotLinked
        # Assumes one cluster per job, in which every server links to every other server.
        expr: hubbub_peers < on (job) group_left () (count by (job) (hubbub_peers) - 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not linked to all of its peers"
          description: "Messages are not forwarded between unlinked servers. Run hubbub servers to see the state of each peer."
      # Every server reports the routes and queues of the whole cluster, so these rules take the maximum.
      # Send them to a receiver other than the hub, whose routes may be the ones that fail.
      - alert: HubbubRoutesFailing
        expr: max by (job) (hubbub_routes{state="failing"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} routes are failing"
          description: "Notifications are not reaching their targets. Run hubbub routes to see the last error of each route."
      - alert: HubbubDeliveryBacklog
        expr: max by (job) (hubbub_queue_jobs{kind="route"}) > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} deliveries are waiting"
          description: "A target is down or slower than its channel. Run hubbub routes to see the backlog of each route."
