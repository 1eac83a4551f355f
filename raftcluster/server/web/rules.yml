# Alert rules for Prometheus. The names of the scrape jobs must begin with raftcluster.
groups:
  - name: raftcluster
    rules:
      - alert: RaftclusterScrapeFailed
        expr: up{job=~"raftcluster.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Run raftcluster health there. If the node is well, check the token and the certificate."

      - alert: RaftclusterNoLeader
        expr: raftcluster_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} has no leader"
          description: "The setting on_unavailable decides whether mail passes at this node. Start a majority of the voters, or repair the network."

      - alert: RaftclusterMemberDown
        expr: max by (cluster, member) ((raftcluster_member_linked == 0) and on (cluster, node) (raftcluster_is_leader == 1)) unless on (cluster, member) raftcluster_member_is_observer
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is down, or cut off from the leader of {{ $labels.cluster }}"
          description: "Start it. If it is gone for good, raftcluster health on the leader names the command."

      - alert: RaftclusterNoSpareVoter
        expr: max by (cluster) (raftcluster_spare_voters) == 0 and max by (cluster) (raftcluster_voters) > 2
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "The next failure leaves {{ $labels.cluster }} without a quorum"
          description: "Bring back or replace the voters that are down."

      # The rules of the extensions go here.

      - alert: RaftclusterFrequentElections
        expr: max by (cluster) (changes(raftcluster_term[15m])) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} keeps electing leaders"
          description: "Look for packet loss and overloaded hosts; raftcluster events has the times."

      - alert: RaftclusterStorageFailed
        expr: raftcluster_storage_ok == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} cannot write to its disk"
          description: "Free space, or replace the disk; raftcluster status has the cause."

      - alert: RaftclusterDiskFilling
        expr: predict_linear(raftcluster_disk_free_bytes[6h], 86400) < 0 and raftcluster_disk_free_bytes / raftcluster_disk_size_bytes < 0.25
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} will be full within a day"
          description: "Free space on the file system of the data directory."

      - alert: RaftclusterCertificatesExpiring
        expr: min by (cluster) (raftcluster_certificate_remaining_seconds) < 21 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificates of {{ $labels.cluster }} expire in {{ $value | humanizeDuration }}"
          description: "Their renewal is overdue: see raftcluster certs show."

      - alert: RaftclusterAlarm
        expr: max by (cluster, alarm, subject, level) (raftcluster_alarm{alarm!~"member-down|no-quorum|certificate-expiring"})
        for: 2m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.cluster }} has the alarm {{ $labels.alarm }} {{ $labels.subject }}"
          description: "The status page and raftcluster status have its text and remedy."
