# promtool test rules alerts_test.yml
#
# In each test the instance "bad" has to raise the alert, and "good" must not.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - series: up{job="switchyard", instance="bad"}
        values: "0x20"
      - series: up{job="switchyard", instance="good"}
        values: "1x20"
    alert_rule_test:
      - alertname: SwitchyardNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "critical"}
            exp_annotations:
              summary: "bad cannot be scraped"
              description: "Start the node. The last line of its log says why it exited."

  - interval: 1m
    input_series:
      - series: switchyard_raft_has_quorum{job="switchyard", instance="bad"}
        values: "0x20"
      - series: switchyard_raft_has_quorum{job="switchyard", instance="good"}
        values: "1x19 0"
    alert_rule_test:
      - alertname: SwitchyardNoQuorum
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "critical"}
            exp_annotations:
              summary: "bad has no quorum"
              description: "No component can register there. switchyard cluster status lists the unreachable nodes: start them, or fix the network. If they are permanently lost, see switchyard cluster recover."

  - interval: 1m
    input_series:
      - series: switchyard_ready{job="switchyard", instance="bad"}
        values: "0x20"
      - series: switchyard_ready{job="switchyard", instance="good"}
        values: "0x20"
      - series: switchyard_raft_has_quorum{job="switchyard", instance="bad"}
        values: "1x20"
      - series: switchyard_raft_has_quorum{job="switchyard", instance="good"}
        values: "0x20"
    alert_rule_test:
      - alertname: SwitchyardNodeNotReady
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad is not ready to accept components"
              description: "Its /readyz says why. If the node was drained, run switchyard cluster undrain."

  - interval: 1m
    input_series:
      - series: switchyard_raft_term{job="switchyard", instance="bad"}
        values: "1+1x20"
      - series: switchyard_raft_term{job="switchyard", instance="good"}
        values: "1x10 2x9"
    alert_rule_test:
      - alertname: SwitchyardFrequentElections
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad has seen frequent leader elections"
              description: "Look for a slow disk, CPU starvation or packet loss."

  - interval: 1m
    input_series:
      - series: switchyard_link_open{job="switchyard", instance="bad", peer="node2"}
        values: "0x20"
      - series: switchyard_link_open{job="switchyard", instance="good", peer="node2"}
        values: "1x20"
    alert_rule_test:
      - alertname: SwitchyardLinkDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", peer: "node2", severity: "critical"}
            exp_annotations:
              summary: "The peer link is down from bad to node2"
              description: "Check the logs of both nodes for network or certificate errors."

  - interval: 1m
    input_series:
      - series: switchyard_raft_fsync_duration_seconds_bucket{job="switchyard", instance="bad", le="0.256"}
        values: "0x20"
      - series: switchyard_raft_fsync_duration_seconds_bucket{job="switchyard", instance="good", le="0.256"}
        values: "0+60x20"
      - series: switchyard_raft_fsync_duration_seconds_bucket{job="switchyard", instance="bad", le="1.024"}
        values: "0+60x20"
      - series: switchyard_raft_fsync_duration_seconds_bucket{job="switchyard", instance="good", le="1.024"}
        values: "0+60x20"
      - series: switchyard_raft_fsync_duration_seconds_bucket{job="switchyard", instance="bad", le="+Inf"}
        values: "0+60x20"
      - series: switchyard_raft_fsync_duration_seconds_bucket{job="switchyard", instance="good", le="+Inf"}
        values: "0+60x20"
    alert_rule_test:
      - alertname: SwitchyardSlowDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "The disk of bad takes more than 0.5 s for an fsync"
              description: "Registrations wait for it. Give node.data_dir a faster disk."

  - interval: 1m
    input_series:
      - series: switchyard_disk_stall_seconds{job="switchyard", instance="bad"}
        values: "10x20"
      - series: switchyard_disk_stall_seconds{job="switchyard", instance="good"}
        values: "9x20"
    alert_rule_test:
      - alertname: SwitchyardDiskStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "critical"}
            exp_annotations:
              summary: "The disk of bad has stalled"
              description: "Repair the disk of node.data_dir. The node is not ready until the disk responds."

  - interval: 1m
    input_series:
      - series: switchyard_config_differences{job="switchyard", instance="bad"}
        values: "1x20"
      - series: switchyard_config_differences{job="switchyard", instance="good"}
        values: "0x20"
    alert_rule_test:
      - alertname: SwitchyardConfigurationDiffers
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad found settings that differ between nodes and must match"
              description: "switchyard cluster status names the keys and the nodes."

  - interval: 1m
    input_series:
      - series: switchyard_config_last_reload_successful{job="switchyard", instance="bad"}
        values: "0x20"
      - series: switchyard_config_last_reload_successful{job="switchyard", instance="good"}
        values: "0x10 1x9"
    alert_rule_test:
      - alertname: SwitchyardReloadRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad could not reload its configuration file"
              description: "The node uses the previous configuration and may fail to restart. Its log names the error."

  - interval: 1m
    input_series:
      - series: switchyard_certificate_expiry_timestamp_seconds{job="switchyard", instance="bad", key="cluster.tls.certfile", file="/etc/switchyard/node.pem", subject="node1"}
        values: "2505600x20"
      - series: switchyard_certificate_expiry_timestamp_seconds{job="switchyard", instance="good", key="cluster.tls.certfile", file="/etc/switchyard/node.pem", subject="node1"}
        values: "2678400x20"
    alert_rule_test:
      - alertname: SwitchyardCertificateExpiresSoon
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", key: "cluster.tls.certfile", file: "/etc/switchyard/node.pem", subject: "node1", severity: "warning"}
            exp_annotations:
              summary: "/etc/switchyard/node.pem on bad expires in 28d 23h 40m 0s"
              description: "Renew the certificate of node1 (cluster.tls.certfile). The node loads the new files automatically."

  - interval: 1m
    input_series:
      - series: switchyard_certificate_expiry_timestamp_seconds{job="switchyard", instance="bad", key="cluster.tls.certfile", file="/etc/switchyard/node.pem", subject="node1"}
        values: "518400x20"
      - series: switchyard_certificate_expiry_timestamp_seconds{job="switchyard", instance="good", key="cluster.tls.certfile", file="/etc/switchyard/node.pem", subject="node1"}
        values: "691200x20"
    alert_rule_test:
      - alertname: SwitchyardCertificateExpiresThisWeek
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", key: "cluster.tls.certfile", file: "/etc/switchyard/node.pem", subject: "node1", severity: "critical"}
            exp_annotations:
              summary: "/etc/switchyard/node.pem on bad expires in 5d 23h 40m 0s"
              description: "Renew the certificate of node1 (cluster.tls.certfile). The node loads the new files automatically."

  - interval: 1m
    input_series:
      - series: switchyard_certificate_expiry_timestamp_seconds{job="switchyard", instance="bad", key="cluster.tls.certfile", file="/etc/switchyard/node.pem", subject="node1"}
        values: "600x20"
      - series: switchyard_certificate_expiry_timestamp_seconds{job="switchyard", instance="good", key="cluster.tls.certfile", file="/etc/switchyard/node.pem", subject="node1"}
        values: "86400x20"
    alert_rule_test:
      - alertname: SwitchyardCertificateExpired
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", key: "cluster.tls.certfile", file: "/etc/switchyard/node.pem", subject: "node1", severity: "critical"}
            exp_annotations:
              summary: "/etc/switchyard/node.pem on bad has expired"
              description: "New connections fail. Renew the certificate of node1 (cluster.tls.certfile). The node loads the new files automatically."

  - interval: 1m
    input_series:
      - series: switchyard_tls_handshake_failures_total{job="switchyard", instance="bad", listener="0.0.0.0:8888"}
        values: "0+1x20"
      - series: switchyard_tls_handshake_failures_total{job="switchyard", instance="good", listener="0.0.0.0:8888"}
        values: "0x17 1x2"
    alert_rule_test:
      - alertname: SwitchyardTlsHandshakesFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", listener: "0.0.0.0:8888", severity: "warning"}
            exp_annotations:
              summary: "TLS keeps failing at 0.0.0.0:8888 of bad"
              description: "The certificate of a component may have expired. The log names the certificate."

  - interval: 1m
    input_series:
      - series: switchyard_auth_failures_total{job="switchyard", instance="bad", listener="0.0.0.0:8888"}
        values: "0+1x20"
      - series: switchyard_auth_failures_total{job="switchyard", instance="good", listener="0.0.0.0:8888"}
        values: "0x17 1x2"
    alert_rule_test:
      - alertname: SwitchyardHandshakesFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", listener: "0.0.0.0:8888", severity: "warning"}
            exp_annotations:
              summary: "Component authentication keeps failing at 0.0.0.0:8888 of bad"
              description: "The log names the domain and the address. If other nodes accept the component, this node has the wrong secret."

  - interval: 1m
    input_series:
      - series: switchyard_component_slow{job="switchyard", instance="bad", domain="gateway.example"}
        values: "1x20"
      - series: switchyard_component_slow{job="switchyard", instance="good", domain="gateway.example"}
        values: "_x19 1 stale"
    alert_rule_test:
      - alertname: SwitchyardComponentSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", domain: "gateway.example", severity: "warning"}
            exp_annotations:
              summary: "gateway.example on bad is reading its stanzas too slowly"
              description: "switchyard top shows its queue. Check the component, or disconnect it with switchyard components disconnect gateway.example."

  - interval: 1m
    input_series:
      - series: switchyard_component_flooding{job="switchyard", instance="bad", domain="gateway.example"}
        values: "1x20"
      - series: switchyard_component_flooding{job="switchyard", instance="good", domain="gateway.example"}
        values: "_x19 1 stale"
    alert_rule_test:
      - alertname: SwitchyardComponentFlooding
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", domain: "gateway.example", severity: "warning"}
            exp_annotations:
              summary: "gateway.example on bad is flooding"
              description: "switchyard trace --from gateway.example shows what it sends. A shaper at its listener slows it down."

  - interval: 1m
    input_series:
      - series: switchyard_damped_kicks_total{job="switchyard", instance="bad"}
        values: "0+2x20"
      - series: switchyard_damped_kicks_total{job="switchyard", instance="good"}
        values: "5x20"
    alert_rule_test:
      - alertname: SwitchyardComponentsFight
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "Components on bad keep replacing each other on one domain"
              description: "The log names the domain. Stop the duplicate component."

  - interval: 1m
    input_series:
      - series: switchyard_stanzas_bounced_total{job="switchyard", instance="bad", reason="overloaded"}
        values: "0+600x20"
      - series: switchyard_stanzas_bounced_total{job="switchyard", instance="good", reason="overloaded"}
        values: "0+6x20"
    alert_rule_test:
      - alertname: SwitchyardStanzasBounce
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", reason: "overloaded", severity: "warning"}
            exp_annotations:
              summary: "bad is bouncing stanzas: overloaded"
              description: "switchyard top shows the senders; switchyard s2s status shows failing remote servers."

  - interval: 1m
    input_series:
      - series: switchyard_delivery_duration_seconds_bucket{job="switchyard", instance="bad", le="0.5"}
        values: "0x20"
      - series: switchyard_delivery_duration_seconds_bucket{job="switchyard", instance="good", le="0.5"}
        values: "0+60x20"
      - series: switchyard_delivery_duration_seconds_bucket{job="switchyard", instance="bad", le="5"}
        values: "0+60x20"
      - series: switchyard_delivery_duration_seconds_bucket{job="switchyard", instance="good", le="5"}
        values: "0+60x20"
      - series: switchyard_delivery_duration_seconds_bucket{job="switchyard", instance="bad", le="+Inf"}
        values: "0+60x20"
      - series: switchyard_delivery_duration_seconds_bucket{job="switchyard", instance="good", le="+Inf"}
        values: "0+60x20"
    alert_rule_test:
      - alertname: SwitchyardSlowDelivery
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "Stanzas take more than a second on bad"
              description: "switchyard top shows which receivers have queues."

  - interval: 1m
    input_series:
      - series: process_open_fds{job="switchyard", instance="bad"}
        values: "650x20"
      - series: process_open_fds{job="switchyard", instance="good"}
        values: "100x20"
      - series: process_max_fds{job="switchyard", instance="bad"}
        values: "1024x20"
      - series: process_max_fds{job="switchyard", instance="good"}
        values: "1024x20"
      - series: switchyard_ready{job="switchyard", instance="bad"}
        values: "1x20"
      - series: switchyard_ready{job="switchyard", instance="good"}
        values: "1x20"
    alert_rule_test:
      - alertname: SwitchyardOutOfFiles
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad is running out of open files"
              description: "Components may use only part of the limit, so new connections may soon wait. Raise the limit (LimitNOFILE)."

  - interval: 1m
    input_series:
      - series: switchyard_certificate_changes_rejected{instance="bad"}
        values: "1x20"
      - series: switchyard_certificate_changes_rejected{instance="good"}
        values: "0x17 1x2"
    alert_rule_test:
      - alertname: SwitchyardCertificateChangeRejected
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad cannot load changed TLS files"
              description: "The node still uses the previous files and would fail to restart. Its log names the file and the error."

  # Short-lived certificates are healthy with a third of their lifetime left.
  - interval: 1m
    input_series:
      - series: switchyard_certificate_expiry_timestamp_seconds{instance="good-45", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "1296000"
      - series: switchyard_certificate_lifetime_seconds{instance="good-45", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "3888000"
      - series: switchyard_certificate_expiry_timestamp_seconds{instance="good-6", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "172800"
      - series: switchyard_certificate_lifetime_seconds{instance="good-6", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "518400"
      - series: switchyard_certificate_expiry_timestamp_seconds{instance="good-365", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "2678400"
      - series: switchyard_certificate_lifetime_seconds{instance="good-365", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "31536000"
      - series: switchyard_certificate_expiry_timestamp_seconds{instance="late", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "86400"
      - series: switchyard_certificate_lifetime_seconds{instance="late", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "518400"
      - series: switchyard_certificate_expiry_timestamp_seconds{instance="urgent", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "172800"
      - series: switchyard_certificate_lifetime_seconds{instance="urgent", key="s2s.certfiles", file="a.pem", subject="a"}
        values: "3888000"
    alert_rule_test:
      - alertname: SwitchyardCertificateExpiresSoon
        eval_time: 0m
        exp_alerts:
          - exp_labels: {instance: "late", key: "s2s.certfiles", file: "a.pem", subject: "a", severity: "warning"}
            exp_annotations:
              summary: "a.pem on late expires in 1d 0h 0m 0s"
              description: "Renew the certificate of a (s2s.certfiles). The node loads the new files automatically."
      - alertname: SwitchyardCertificateExpiresThisWeek
        eval_time: 0m
        exp_alerts:
          - exp_labels: {instance: "urgent", key: "s2s.certfiles", file: "a.pem", subject: "a", severity: "critical"}
            exp_annotations:
              summary: "a.pem on urgent expires in 2d 0h 0m 0s"
              description: "Renew the certificate of a (s2s.certfiles). The node loads the new files automatically."

  # Every node reports every domain. A node that is cut off from the others must not raise these alerts.
  - interval: 1m
    input_series:
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="bad"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", instance="b", domain="bad"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="good"}
        values: "1x20"
      - series: switchyard_domain_instances{job="switchyard", instance="b", domain="good"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="brief"}
        values: "1x19 0"
    alert_rule_test:
      - alertname: SwitchyardComponentAbsent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", severity: "critical"}
            exp_annotations:
              summary: "bad has no connected instance"
              description: "Start the component. If it runs, the node's log says why it is refused."

  - interval: 1m
    input_series:
      - series: switchyard_domain_up{job="switchyard", instance="a", domain="bad"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_up{job="switchyard", instance="a", domain="good"}
        values: "0x20"
      - series: switchyard_domain_up{job="switchyard", instance="b", domain="good"}
        values: "1x20"
      - series: switchyard_domain_up{job="switchyard", instance="a", domain="absent"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="absent"}
        values: "0x20"
      - series: switchyard_domain_up{job="switchyard", instance="a", domain="closed"}
        values: "0x20"
      - series: switchyard_domain_uplink_open{job="switchyard", instance="a", domain="closed", server="s"}
        values: "0x20"
    alert_rule_test:
      - alertname: SwitchyardDomainDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", severity: "critical"}
            exp_annotations:
              summary: "bad is down"
              description: "switchyard status shows the reason."

  - interval: 1m
    input_series:
      - series: switchyard_domain_copies{job="switchyard", instance="a", domain="bad"}
        values: "2x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_copies{job="switchyard", instance="a", domain="good"}
        values: "2x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="good"}
        values: "1x20"
      - series: switchyard_domain_instances{job="switchyard", instance="b", domain="good"}
        values: "2x20"
      - series: switchyard_domain_copies{job="switchyard", instance="a", domain="absent"}
        values: "2x20"
      - series: switchyard_domain_instances{job="switchyard", instance="a", domain="absent"}
        values: "0x20"
      - series: switchyard_connectors_unfit{job="switchyard", instance="b", domain="bad"}
        values: "1x20"
      - series: switchyard_connectors_unfit{job="switchyard", instance="b", domain="brief"}
        values: "0x19 1"
    alert_rule_test:
      - alertname: SwitchyardTooFewCopies
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad has fewer instances than its copies"
              description: "switchyard status shows the machines that remain. The missing one's connector logs why it is not connected."
      - alertname: SwitchyardStandbyUnfit
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", severity: "warning"}
            exp_annotations:
              summary: "A copy of bad could not take over"
              description: "switchyard status shows the machine and the reason."

  - interval: 1m
    input_series:
      - series: switchyard_domain_reconnects_total{job="switchyard", instance="a", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_reconnects_total{job="switchyard", instance="b", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_reconnects_total{job="switchyard", instance="a", domain="good"}
        values: "0x15 6x5"
      - series: switchyard_domain_reconnects_total{job="switchyard", instance="b", domain="good"}
        values: "0x15 6x5"
    alert_rule_test:
      - alertname: SwitchyardComponentReconnects
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", severity: "warning"}
            exp_annotations:
              summary: "bad keeps reconnecting"
              description: "switchyard components --domain bad shows why its last connection ended."

  - interval: 1m
    input_series:
      - series: switchyard_domain_uplink_open{job="switchyard", instance="a", domain="bad", server="s:5347"}
        values: "0x20"
      - series: switchyard_domain_uplink_open{job="switchyard", instance="b", domain="bad", server="s:5347"}
        values: "0x20"
      - series: switchyard_domain_uplink_open{job="switchyard", instance="a", domain="good", server="s:5347"}
        values: "1x20"
      - series: switchyard_domain_uplink_open{job="switchyard", instance="b", domain="good", server="s:5347"}
        values: "0x20"
      - series: switchyard_domain_uplink_open{job="switchyard", instance="a", domain="brief", server="s:5347"}
        values: "1x19 0"
    alert_rule_test:
      - alertname: SwitchyardUplinkDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", server: "s:5347", severity: "critical"}
            exp_annotations:
              summary: "The uplink of bad to s:5347 is down"
              description: "switchyard s2s status shows the reason."

  - interval: 1m
    input_series:
      - series: switchyard_domain_uplink_lossy{job="switchyard", instance="a", domain="bad", server="s:5347"}
        values: "0x19 1"
      - series: switchyard_domain_uplink_lossy{job="switchyard", instance="a", domain="good", server="s:5347"}
        values: "1x19 0"
    alert_rule_test:
      - alertname: SwitchyardUplinkLosesStanzas
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", server: "s:5347", severity: "critical"}
            exp_annotations:
              summary: "s:5347 sends stanzas for bad to a stale connection"
              description: "Stop the process of the frozen node, or close its connection on the server."

  - interval: 1m
    input_series:
      - series: switchyard_domain_uplink_probes_ignored{job="switchyard", instance="a", domain="bad", server="s:5347"}
        values: "1x20"
      - series: switchyard_domain_uplink_probes_ignored{job="switchyard", instance="b", domain="bad", server="s:5347"}
        values: "0x20"
      - series: switchyard_domain_uplink_probes_ignored{job="switchyard", instance="a", domain="good", server="s:5347"}
        values: "0x17 1x3"
    alert_rule_test:
      - alertname: SwitchyardUplinkProbesIgnored
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", server: "s:5347", severity: "warning"}
            exp_annotations:
              summary: "s:5347 returns no probes of bad"
              description: "Let the domain send messages to itself in the server's access rule."

  - interval: 1m
    input_series:
      - series: switchyard_domain_uplink_reconnects_total{job="switchyard", instance="a", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_uplink_reconnects_total{job="switchyard", instance="b", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_uplink_reconnects_total{job="switchyard", instance="a", domain="good"}
        values: "0x15 6x5"
      - series: switchyard_domain_uplink_reconnects_total{job="switchyard", instance="b", domain="good"}
        values: "0x15 6x5"
    alert_rule_test:
      - alertname: SwitchyardUplinkReconnects
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "switchyard", domain: "bad", severity: "warning"}
            exp_annotations:
              summary: "The uplink of bad keeps reconnecting"
              description: "The log gives the reason with each \"Uplink has ended\"."

  - interval: 1m
    input_series:
      - series: switchyard_room_record_full{job="full", instance="a"}
        values: "1x20"
      - series: switchyard_room_record_full{job="evicting", instance="a"}
        values: "0x20"
      - series: switchyard_room_joins_unrecorded_total{job="evicting", instance="a"}
        values: "0+5x20"
      - series: switchyard_room_record_full{job="good", instance="a"}
        values: "1x5 0x15"
      - series: switchyard_room_joins_unrecorded_total{job="good", instance="a"}
        values: "0+5x5 25x15"
    alert_rule_test:
      - alertname: SwitchyardRoomRecordFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: "full", severity: "warning"}
            exp_annotations:
              summary: "The record of room joins is full"
              description: "A takeover may drop users from their rooms. Raise node.max_join_bytes on all nodes, and reload."
          - exp_labels: {job: "evicting", severity: "warning"}
            exp_annotations:
              summary: "The record of room joins is full"
              description: "A takeover may drop users from their rooms. Raise node.max_join_bytes on all nodes, and reload."

  # The Prometheus Operator adds labels that differ between nodes. Each fault still raises one alert, and what only one
  # node misses raises none.
  - interval: 1m
    input_series:
      - series: switchyard_domain_instances{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="good"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="good"}
        values: "2x20"
      - series: switchyard_domain_instances{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="absent"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="absent"}
        values: "0x20"
      - series: switchyard_domain_instances{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_instances{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_copies{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "2x20"
      - series: switchyard_domain_copies{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "2x20"
      - series: switchyard_connectors_unfit{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "1x20"
      - series: switchyard_connectors_unfit{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_reconnects_total{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_reconnects_total{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_uplink_open{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="good"}
        values: "0x20"
      - series: switchyard_domain_uplink_open{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="good"}
        values: "1x20"
      - series: switchyard_domain_uplink_open{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "0x20"
      - series: switchyard_domain_uplink_open{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "0x20"
      - series: switchyard_domain_uplink_lossy{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_uplink_lossy{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_uplink_probes_ignored{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_uplink_probes_ignored{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "1x20"
      - series: switchyard_domain_uplink_reconnects_total{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0", domain="bad"}
        values: "0+2x20"
      - series: switchyard_domain_uplink_reconnects_total{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1", domain="bad"}
        values: "0+2x20"
      - series: switchyard_room_record_full{job="switchyard", namespace="chat", instance="a", pod="switchyard-0", node="worker-0"}
        values: "1x20"
      - series: switchyard_room_record_full{job="switchyard", namespace="chat", instance="b", pod="switchyard-1", node="worker-1"}
        values: "1x20"
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", namespace="chat"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SwitchyardComponentAbsent"}', value: 1}
          - {labels: '{alertname="SwitchyardTooFewCopies"}', value: 1}
          - {labels: '{alertname="SwitchyardStandbyUnfit"}', value: 1}
          - {labels: '{alertname="SwitchyardComponentReconnects"}', value: 1}
          - {labels: '{alertname="SwitchyardUplinkDown"}', value: 1}
          - {labels: '{alertname="SwitchyardUplinkLosesStanzas"}', value: 1}
          - {labels: '{alertname="SwitchyardUplinkProbesIgnored"}', value: 1}
          - {labels: '{alertname="SwitchyardUplinkReconnects"}', value: 1}
          - {labels: '{alertname="SwitchyardRoomRecordFull"}', value: 1}
