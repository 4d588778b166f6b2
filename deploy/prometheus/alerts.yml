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
          description: "Start it. The last line of its log says why it ended."

      - alert: SwitchyardNoQuorum
        expr: switchyard_raft_has_quorum == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reaches no majority of the voters"
          description: "No component can register there. switchyard cluster status names the silent nodes: start them, or mend the network. If they are lost for good, see switchyard cluster recover."

      - alert: SwitchyardNodeNotReady
        expr: switchyard_ready == 0 unless switchyard_raft_has_quorum == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} takes no components"
          description: "Its /readyz says why. If it was drained, switchyard cluster undrain ends that."

      - alert: SwitchyardFrequentElections
        expr: changes(switchyard_raft_term[15m]) > 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen many elections"
          description: "Look for a slow disk, a starved machine or a network that drops."

      - alert: SwitchyardLinkDown
        expr: switchyard_link_open == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Stanzas do not get from {{ $labels.instance }} to {{ $labels.peer }}"
          description: "The log of both says why: the network, or a certificate."

      - alert: SwitchyardSlowDisk
        expr: histogram_quantile(0.99, rate(switchyard_raft_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} takes more than 0.5 s for an fsync"
          description: "Registrations wait for it. Give node.data_dir a faster disk."

      - alert: SwitchyardConfigurationDiffers
        expr: switchyard_config_differences > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees configurations that differ where they must agree"
          description: "switchyard cluster status names the keys and the nodes."

      - alert: SwitchyardReloadRefused
        expr: switchyard_config_last_reload_successful == 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has refused its configuration file"
          description: "It runs with the old one, and may not start again. Its log names the mistake."

      - alert: SwitchyardCertificateExpiresSoon
        expr: switchyard_certificate_expiry_timestamp_seconds - time() >= 7 * 86400 < 30 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 30 days"
          description: "Renew the certificate of {{ $labels.subject }} ({{ $labels.key }}), then send SIGHUP."

      - alert: SwitchyardCertificateExpiresThisWeek
        expr: switchyard_certificate_expiry_timestamp_seconds - time() >= 0 < 7 * 86400
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 7 days"
          description: "Renew the certificate of {{ $labels.subject }} ({{ $labels.key }}), then send SIGHUP."

      - alert: SwitchyardCertificateExpired
        expr: switchyard_certificate_expiry_timestamp_seconds < time()
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} has expired"
          description: "New connections fail. Renew the certificate of {{ $labels.subject }} ({{ $labels.key }}), then send SIGHUP."

      - alert: SwitchyardTlsHandshakesFail
        expr: rate(switchyard_tls_handshake_failures_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "TLS keeps failing at {{ $labels.listener }} of {{ $labels.instance }}"
          description: "The certificate of a component may have expired. The log says whose."

      - alert: SwitchyardHandshakesFail
        expr: rate(switchyard_auth_failures_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Secrets keep being wrong at {{ $labels.listener }} of {{ $labels.instance }}"
          description: "The log names the domain and the address. If other nodes accept the component, this node has the wrong secret."

      - alert: SwitchyardComponentSlow
        expr: max_over_time(switchyard_component_slow[1m]) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.domain }} on {{ $labels.instance }} does not read what is sent to it"
          description: "switchyard top shows what waits. Look at the component, or end its connection with switchyard components disconnect {{ $labels.domain }}."

      - alert: SwitchyardComponentFlooding
        expr: max_over_time(switchyard_component_flooding[1m]) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.domain }} on {{ $labels.instance }} floods"
          description: "switchyard trace --from {{ $labels.domain }} shows what it sends. A shaper at its listener slows it down."

      - alert: SwitchyardComponentsFight
        expr: rate(switchyard_damped_kicks_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Components on {{ $labels.instance }} keep taking a name from each other"
          description: "The log names it. Stop the second copy."

      - alert: SwitchyardStanzasBounce
        expr: rate(switchyard_stanzas_bounced_total{reason!~"denied|remote_denied|unknown_domain|remote_unknown"}[5m]) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} answers stanzas with errors: {{ $labels.reason }}"
          description: "switchyard top shows whose they are, switchyard s2s status what is wrong with other servers."

      - alert: SwitchyardSlowDelivery
        expr: histogram_quantile(0.99, rate(switchyard_delivery_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Stanzas take more than a second on {{ $labels.instance }}"
          description: "switchyard top shows for whom they wait."

      - alert: SwitchyardOutOfFiles
        expr: process_open_fds / process_max_fds > 0.6 and switchyard_ready
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of open files"
          description: "A part of the limit is kept from components, who may soon have to wait. Raise it (LimitNOFILE)."
