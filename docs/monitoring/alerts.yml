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
      # Send the next two to a receiver other than the hub.
      - alert: HubbubCannotPage
        expr: hubbub_can_page == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot page"
          description: "The database does not accept alerts, or a timer or page is overdue. Run hubbubd status for the reason."
      - alert: HubbubStoreNotWritable
        expr: hubbub_store_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its database"
          description: "The database is down, has lost its synchronous replica, or its disk is full. The server's log has the cause."
      - alert: HubbubRedundancyLost
        expr: max by (job, kind) (hubbub_redundancy_lost) > 0
        labels: {severity: warning}
        annotations:
          summary: "The hub has lost a {{ $labels.kind }}"
          description: "Another failure could stop the hub. Its own alert says what is missing. Resolve that alert if the loss is intended."
      - alert: HubbubStoreSlow
        expr: rate(hubbub_store_commit_seconds_sum[5m]) / rate(hubbub_store_commit_seconds_count[5m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} per commit"
          description: "The database is overloaded, or another process holds its locks. Durable messages and pages are delayed."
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
      # Every server reports the destinations and queues of the whole cluster, so these rules take the maximum.
      # Send them to a receiver other than the hub, whose destinations may be the ones that fail.
      - alert: HubbubDestinationsFailing
        expr: max by (job) (hubbub_destinations{state="failing"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} routes, contact methods or targets of escalation policies are failing"
          description: "Notifications are not reaching their targets. Run hubbub route list, hubbub contact list and hubbub oncall to find them."
      - alert: HubbubDeliveryBacklog
        expr: max by (job) (hubbub_queue_jobs{kind="delivery"}) > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} deliveries are waiting"
          description: "A target is down or slower than its channel. Run hubbub route list and hubbub contact list to see the backlogs."
      - alert: HubbubDeliveriesRejected
        expr: sum by (job, kind) (increase(hubbub_deliveries_total{result="rejected"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} targets are rejecting notifications"
          description: "Run hubbub route list, hubbub contact list and hubbub oncall to find them."
      - alert: HubbubAlertsUnacknowledged
        expr: max by (job) (hubbub_alerts{state="open"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The hub has had unacknowledged alerts for an hour"
          description: "Run hubbub alerts to list them."
      - alert: HubbubMonitorsDown
        # When most monitors are down at once, the cause is usually that pings cannot reach the hub.
        expr: max by (job) (hubbub_monitors{state="down"}) > max by (job) (hubbub_monitors{state="up"}) + 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} monitors are down"
          description: "Check that the jobs can reach the hub. Run hubbub monitors to list the monitors."
