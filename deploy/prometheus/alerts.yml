# Alert rules for Switchyard: docs/reference/metrics.md. Each cluster is one job, with "switchyard" in its name.
groups:
  - name: switchyard
    rules:
      - alert: SwitchyardNodeDown
        expr: up{job=~".*switchyard.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Start the node. The last line of its log says why it exited."

      - alert: SwitchyardNoQuorum
        expr: switchyard_raft_has_quorum == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no quorum"
          description: "No component can register there. switchyard cluster status lists the unreachable nodes: start them, or fix the network. If they are permanently lost, see switchyard cluster recover."

      - alert: SwitchyardNodeNotReady
        expr: switchyard_ready == 0 unless switchyard_raft_has_quorum == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready to accept components"
          description: "Its /readyz says why. If the node was drained, run switchyard cluster undrain."

      - alert: SwitchyardFrequentElections
        expr: changes(switchyard_raft_term[15m]) > 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen frequent leader elections"
          description: "Look for a slow disk, CPU starvation or packet loss."

      - alert: SwitchyardLinkDown
        expr: switchyard_link_open == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The peer link is down from {{ $labels.instance }} to {{ $labels.peer }}"
          description: "Check the logs of both nodes for network or certificate errors."

      - alert: SwitchyardSlowDisk
        expr: histogram_quantile(0.99, rate(switchyard_raft_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} takes more than 0.5 s for an fsync"
          description: "Registrations wait for it. Give node.data_dir a faster disk."

      - alert: SwitchyardDiskStalled
        expr: switchyard_disk_stall_seconds >= 10
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} has stalled"
          description: "Repair the disk of node.data_dir. The node is not ready until the disk responds."

      - alert: SwitchyardConfigurationDiffers
        expr: switchyard_config_differences > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found settings that differ between nodes and must match"
          description: "switchyard cluster status names the keys and the nodes."

      - alert: SwitchyardReloadRefused
        expr: switchyard_config_last_reload_successful == 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not reload its configuration file"
          description: "The node uses the previous configuration and may fail to restart. Its log names the error."

      - alert: SwitchyardCertificateChangeRejected
        expr: switchyard_certificate_changes_rejected > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot load changed TLS files"
          description: "The node still uses the previous files and would fail to restart. Its log names the file and the error."

      # The thresholds are 30 and 7 days, scaled down in proportion for a lifetime below 120 days.
      # "unless" keeps both rules working for older nodes, which do not export the lifetime.
      - alert: SwitchyardCertificateExpiresSoon
        expr: |
          (switchyard_certificate_expiry_timestamp_seconds - time() >= 7 * 86400
            or switchyard_certificate_expiry_timestamp_seconds - time() >= switchyard_certificate_lifetime_seconds * 7 / 120
          ) < 30 * 86400
          unless switchyard_certificate_expiry_timestamp_seconds - time() >= switchyard_certificate_lifetime_seconds / 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Renew the certificate of {{ $labels.subject }} ({{ $labels.key }}). The node loads the new files automatically."

      - alert: SwitchyardCertificateExpiresThisWeek
        expr: |
          switchyard_certificate_expiry_timestamp_seconds - time() >= 0 < 7 * 86400
          unless switchyard_certificate_expiry_timestamp_seconds - time() >= switchyard_certificate_lifetime_seconds * 7 / 120
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Renew the certificate of {{ $labels.subject }} ({{ $labels.key }}). The node loads the new files automatically."

      - alert: SwitchyardCertificateExpired
        expr: switchyard_certificate_expiry_timestamp_seconds < time()
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} has expired"
          description: "New connections fail. Renew the certificate of {{ $labels.subject }} ({{ $labels.key }}). The node loads the new files automatically."

      - alert: SwitchyardTlsHandshakesFail
        expr: rate(switchyard_tls_handshake_failures_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "TLS keeps failing at {{ $labels.listener }} of {{ $labels.instance }}"
          description: "The certificate of a component may have expired. The log names the certificate."

      - alert: SwitchyardHandshakesFail
        expr: rate(switchyard_auth_failures_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Component authentication keeps failing at {{ $labels.listener }} of {{ $labels.instance }}"
          description: "The log names the domain and the address. If other nodes accept the component, this node has the wrong secret."

      - alert: SwitchyardComponentSlow
        expr: max_over_time(switchyard_component_slow[1m]) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.domain }} on {{ $labels.instance }} is reading its stanzas too slowly"
          description: "switchyard top shows its queue. Check the component, or disconnect it with switchyard components disconnect {{ $labels.domain }}."

      - alert: SwitchyardComponentFlooding
        expr: max_over_time(switchyard_component_flooding[1m]) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.domain }} on {{ $labels.instance }} is flooding"
          description: "switchyard trace --from {{ $labels.domain }} shows what it sends. A shaper at its listener slows it down."

      - alert: SwitchyardComponentsFight
        expr: rate(switchyard_damped_kicks_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Components on {{ $labels.instance }} keep replacing each other on one domain"
          description: "The log names the domain. Stop the duplicate component."

      - alert: SwitchyardStanzasBounce
        expr: rate(switchyard_stanzas_bounced_total{reason!~"denied|remote_denied|unknown_domain|remote_unknown"}[5m]) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is bouncing stanzas: {{ $labels.reason }}"
          description: "switchyard top shows the senders; switchyard s2s status shows failing remote servers."

      - alert: SwitchyardSlowDelivery
        expr: histogram_quantile(0.99, rate(switchyard_delivery_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Stanzas take more than a second on {{ $labels.instance }}"
          description: "switchyard top shows which receivers have queues."

      - alert: SwitchyardOutOfFiles
        expr: process_open_fds / process_max_fds > 0.6 and switchyard_ready
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of open files"
          description: "Components may use only part of the limit, so new connections may soon wait. Raise the limit (LimitNOFILE)."

      # The remaining rules combine the nodes of a cluster. Each "without" must list every target label that differs
      # between them.
      - alert: SwitchyardComponentAbsent
        expr: max without (instance, pod, node) (switchyard_domain_instances) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.domain }} has no connected instance"
          description: "Start the component. If it runs, the node's log says why it is refused."

      # A missing instance and a closed uplink have their own alerts.
      - alert: SwitchyardDomainDown
        expr: >-
          max without (instance, pod, node) (switchyard_domain_up) == 0
          unless max without (instance, pod, node) (switchyard_domain_instances) == 0
          unless max without (instance, pod, node, server) (switchyard_domain_uplink_open) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.domain }} is down"
          description: "switchyard status shows the reason."

      - alert: SwitchyardTooFewCopies
        expr: 0 < max without (instance, pod, node) (switchyard_domain_instances) < max without (instance, pod, node) (switchyard_domain_copies)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.domain }} has fewer instances than its copies"
          description: "switchyard status shows the machines that remain. The missing one's connector logs why it is not connected."

      - alert: SwitchyardStandbyUnfit
        expr: max without (instance, pod, node) (switchyard_connectors_unfit) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A copy of {{ $labels.domain }} could not take over"
          description: "switchyard status shows the machine and the reason."

      - alert: SwitchyardComponentReconnects
        expr: max without (instance, pod, node) (increase(switchyard_domain_reconnects_total[10m])) > 10
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.domain }} keeps reconnecting"
          description: "switchyard components --domain {{ $labels.domain }} shows why its last connection ended."

      - alert: SwitchyardUplinkDown
        expr: max without (instance, pod, node) (switchyard_domain_uplink_open) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The uplink of {{ $labels.domain }} to {{ $labels.server }} is down"
          description: "switchyard s2s status shows the reason."

      - alert: SwitchyardUplinkLosesStanzas
        expr: max without (instance, pod, node) (switchyard_domain_uplink_lossy) == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.server }} sends stanzas for {{ $labels.domain }} to a stale connection"
          description: "Stop the process of the frozen node, or close its connection on the server."

      - alert: SwitchyardUplinkProbesIgnored
        expr: max without (instance, pod, node) (switchyard_domain_uplink_probes_ignored) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.server }} returns no probes of {{ $labels.domain }}"
          description: "Let the domain send messages to itself in the server's access rule."

      - alert: SwitchyardUplinkReconnects
        expr: max without (instance, pod, node) (increase(switchyard_domain_uplink_reconnects_total[10m])) > 10
        labels:
          severity: warning
        annotations:
          summary: "The uplink of {{ $labels.domain }} keeps reconnecting"
          description: "The log gives the reason with each \"Uplink has ended\"."

      - alert: SwitchyardRoomRecordFull
        expr: >-
          max without (instance, pod, node) (
            switchyard_room_record_full == 1 or increase(switchyard_room_joins_unrecorded_total[10m]) > 0
          )
        labels:
          severity: warning
        annotations:
          summary: "The record of room joins is full"
          description: "A takeover may drop users from their rooms. Raise node.max_join_bytes on all nodes, and reload."
