# Alert rules for Prometheus: `rule_files: [tallymq.rules.yaml]`. What each metric says: docs/metrics.md.
#
# All replicas of a shard report about the same values, so rules about shards take the maximum over nodes.
groups:
  - name: tallymq
    rules:
      # A target or job counts as TallyMQ if it served TallyMQ's metrics in the last day, or if the job is `tallymq`.
      - alert: TallyMQAllNodesDown
        expr: >-
          (count by (job) (last_over_time(tallymq_writes_refused[1d])) unless count by (job) (tallymq_writes_refused))
          or on () absent(tallymq_writes_refused)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "No TallyMQ node reports metrics{{ with $labels.job }} in job {{ . }}{{ end }}."
          description: >-
            Every node is down, or Prometheus cannot reach any. The alerts about shards, transactions and groups cannot
            fire meanwhile. Run `tallymq cluster health` and read the nodes' logs.
      - alert: TallyMQNodeDown
        expr: >-
          (up == 0 and on (job, instance) last_over_time(tallymq_writes_refused[1d]))
          or up{job="tallymq"} == 0
          or (tallymq_process_running unless on (job, instance, node) tallymq_writes_refused)
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "TallyMQ node {{ with $labels.node }}{{ . }} {{ end }}at {{ $labels.instance }} is down."
          description: >-
            Its shards keep working while a majority of their replicas is up. Start the node again, or replace it with
            `tallymq node replace`. `tallymq cluster health` shows how many more failures the cluster tolerates.
      # A pod that is Pending has no address and so no target. Its peers still know that it is a member.
      - alert: TallyMQNodeMissing
        expr: max by (job, peer) (tallymq_peer_connected) == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "No node of {{ $labels.job }} is connected to the member {{ $labels.peer }}."
          description: >-
            It is stopped, cut off, or its pod cannot be scheduled. Bring it back, or run `tallymq node replace` or
            `tallymq node remove`. Do not restart another node meanwhile.
      # Another node reaches the peer, and this node reaches another peer, so neither is down or fully cut off.
      - alert: TallyMQLinkCut
        expr: >-
          tallymq_peer_connected == 0
          and on (job, peer) max by (job, peer) (tallymq_peer_connected) == 1
          and on (job, instance, node) max by (job, instance, node) (tallymq_peer_connected) == 1
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has no link to {{ $labels.peer }}, though both run."
          description: >-
            Both give their shards to nodes that have all links. If there is none, messages wait, and
            `tallymq cluster health` names their shards. Repair the network or the certificates between the two, and
            restart no other node meanwhile. See "Cut links" in docs/operations.md.
      # Gateways often have a job of their own, so only the node's name is matched.
      - alert: TallyMQGatewayLinkCut
        expr: >-
          tallymq_gateway_linked == 0
          and on (peer) (max by (job, peer) (tallymq_peer_connected) == 1)
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "The gateway at {{ $labels.instance }} has no link to {{ $labels.peer }}, though that node runs."
          description: >-
            Its calls to the shards that the node leads fail, so its clients need another server. Repair the network,
            stop the gateway, or run `tallymq node drain`. See "Cut links" in docs/operations.md.
      - alert: TallyMQGatewaysDown
        expr: >-
          count by (job) (last_over_time(tallymq_gateway_ready[1d]))
          unless max by (job) (tallymq_gateway_ready) == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "No gateway of {{ $labels.job }} is ready."
          description: >-
            They are stopped, cannot be scheduled, or reach no node; their logs say which. If you removed them on
            purpose, silence this alert for a day.
      - alert: TallyMQShardWithoutLeader
        expr: max by (job, shard) (tallymq_shard_has_leader) == 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader and accepts no writes."
          description: >-
            A majority of its voters is down or partitioned. `tallymq cluster health` says which,
            and what to do.
      - alert: TallyMQWritesRefused
        expr: max by (job, instance) (tallymq_writes_refused) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} refuses writes."
          description: >-
            Its disk is full or failing, and other nodes take over its leaderships. `tallymq cluster health` gives the
            reason. Writes resume by themselves once there is free space.
      - alert: TallyMQDiskHung
        expr: max by (job, instance, node) (tallymq_disk_pending_sync_seconds) > 5
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "The disk of {{ $labels.instance }} {{ with $labels.node }}({{ . }}) {{ end }}does not finish a sync."
          description: >-
            Its replicas count towards no quorum, so stop no other node. Repair the disk, or replace the node with
            `tallymq node replace`.
      - alert: TallyMQDiskSlow
        expr: max by (job, instance, node) (tallymq_disk_sync_seconds) > 0.5
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "A sync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}{{ with $labels.node }} ({{ . }}){{ end }}."
          description: >-
            Nodes with faster disks take over its leaderships, but writes wait for it as soon as another node stops.
            Look for a throttled or failing volume.
      # Compared with the median node, so that it does not fire when all nodes are equally busy.
      - alert: TallyMQNodeSlow
        expr: >-
          tallymq_loop_lag_median_seconds > 0.03
          and tallymq_loop_lag_median_seconds
          > on (job) group_left () 5 * quantile by (job) (0.5, tallymq_loop_lag_median_seconds)
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "Calls wait {{ $value | humanizeDuration }} for {{ $labels.instance }}{{ with $labels.node }} ({{ . }}){{ end }}, far longer than for other nodes."
          description: >-
            It slows every shard that it leads. `tallymq cluster health` names the node, and says whether its own work
            is the cause. If not, move its leaderships with `tallymq node drain NAME`, and look for a CPU limit, a busy
            neighbour or swapping on its machine.
      - alert: TallyMQReplicaStalled
        expr: max by (job, replica) (tallymq_replica_stalled_seconds) > 0
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Replicas on {{ $labels.replica }} have made no progress for {{ $value | humanizeDuration }}."
          description: >-
            They have entries to store or apply, and count towards no quorum. `tallymq cluster health` names the shards.
            Look at the node's disk, its log and the network to the leaders.
      - alert: TallyMQDiskFilling
        expr: predict_linear(tallymq_disk_free_bytes[1h], 6 * 3600) < tallymq_disk_free_min_bytes
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "At the present trend, {{ $labels.instance }} {{ with $labels.node }}({{ . }}) {{ end }}rejects writes within 6 hours."
          description: >-
            Give it a larger disk, shorten a topic's retention, or throttle the topic. `tallymq topic show NAME` names
            the groups that hold back retention.
      - alert: TallyMQDiskNearlyFull
        expr: tallymq_disk_free_bytes < 2 * tallymq_disk_free_min_bytes
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of free disk space."
          description: >-
            That is less than twice `free_bytes_min`, below which the node rejects writes. `tallymq cluster health` says
            what takes the space, and which command frees it. Or give the node a larger disk.
      # Only a shard's leader reports this, and a new leader only after its first scan.
      - alert: TallyMQRetentionHeldBack
        expr: max by (job, shard) (max_over_time(tallymq_retention_held_messages[5m])) > 0
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Shard {{ $labels.shard }} keeps messages beyond their retention, so its disks may fill."
          description: >-
            A group has not finished them, or their topic has no group and nobody has read them. `tallymq group list`
            shows the groups that lag, and `tallymq cluster health` names the topics without a receiver.
            docs/runbooks/full-disk.md has the command that frees each.
      - alert: TallyMQMemoryAlarm
        expr: tallymq_memory_alarm > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} is short of memory and sheds load."
          description: >-
            It has reached `memory_alarm_bytes`. Give it more memory, or lower `request_bytes_max`. `tallymq connection
            list` shows its clients, and the metric of the shared pools what they hold.
      - alert: TallyMQProducerGroupSilent
        expr: max by (job, group) (tallymq_producer_group_unanswered_seconds) > 300
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Producer group {{ $labels.group }} has answered no checks for {{ $value | humanizeDuration }}."
          description: >-
            Its transactions stay in doubt, so consumers do not get their messages. Start a producer of the group, and
            see that it can read its database. `tallymq transaction list --in-doubt` lists them.
      - alert: TallyMQKeyBlocked
        expr: max by (job, topic) (tallymq_key_blocked_seconds) > 60
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "A key of {{ $labels.topic }} is blocked by a transaction that has been in doubt for {{ $value | humanizeDuration }}."
          description: >-
            Later messages of the key wait for its decision. `tallymq cluster health` names the transaction and the
            cause. If no producer of its group runs, start one. Otherwise its database transaction is still open, as
            after a sender's machine has vanished: end that session, and run `tallymq doctor DATABASE_URL`.
      - alert: TallyMQTransactionsUnanswered
        expr: max by (job, shard) (tallymq_transactions_unanswered) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $value }} transactions of shard {{ $labels.shard }} are in doubt with unanswered checks."
          description: >-
            15 checks in a row were not answered. They are kept, and checked for ever. `tallymq transaction list
            --unanswered` names the producer groups: start a producer of each, or decide by hand (`tallymq transaction
            commit ID` or `rollback ID`, with a reason).
      - alert: TallyMQChecksUnanswered
        expr: increase(tallymq_checks_unanswered_total[10m]) > 0
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Checks of transactions on {{ $labels.instance }} are not answered."
          description: >-
            An early sign of TallyMQTransactionsUnanswered. `tallymq transaction list --in-doubt --older 10m` shows the
            groups whose producers are down or silent.
      - alert: TallyMQCommitRejected
        expr: increase(tallymq_rocketmq_commits_rejected_total[1h]) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} rejected the commit of a RocketMQ producer."
          description: >-
            A local transaction committed after its message was rolled back. The server's log names the message in the
            line "a RocketMQ producer's commit was rejected". Send it again, and raise `rocketmq_rollback_hold_ms`.
      - alert: TallyMQResolutionsUntold
        expr: max by (job, shard) (tallymq_resolutions_undelivered_seconds) > 300
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Shard {{ $labels.shard }} cannot deliver decisions to other shards."
          description: >-
            Messages of a committed transaction are not visible everywhere: a shard that they are on has no leader, or
            cannot be reached from this one's.
      - alert: TallyMQResolutionsRefused
        expr: increase(tallymq_resolutions_refused_total[10m]) > 0
        labels:
          severity: page
        annotations:
          summary: "A participant could not follow its coordinator's decision."
          description: >-
            A client made its own transaction inconsistent. The node's log names the shard, at `a participant
            rejected its coordinator's decision`.
      - alert: TallyMQGroupStalled
        expr: max by (job, group) (tallymq_group_stalled_seconds) > 60
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} has due messages and consumers on a topic, but has acknowledged nothing there for {{ $value | humanizeDuration }}."
          description: >-
            `tallymq group unfinished GROUP` shows the keys and their last errors. Fix the cause, then run
            `tallymq group retry GROUP`. If it shows no error, the handler is slow or its database is down: read the
            consumers' log, and run `tallymq doctor DATABASE_URL`. Consumers resume by themselves. Nothing is lost.
            `tallymq cluster health` names the topic. docs/troubleshooting.md says how to exempt a group.
      - alert: TallyMQGroupFailing
        expr: >-
          sum by (job, group, topic) (rate(tallymq_messages_failed_total[5m]))
          / sum by (job, group, topic) (
          rate(tallymq_messages_failed_total[5m]) + rate(tallymq_messages_acknowledged_total[5m])
          or rate(tallymq_messages_failed_total[5m]) or rate(tallymq_messages_acknowledged_total[5m])
          ) > 0.1
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} fails {{ $value | humanizePercentage }} of its deliveries of {{ $labels.topic }}."
          description: >-
            `tallymq group unfinished GROUP` shows the keys and their last errors. Fix the cause, then run
            `tallymq group retry GROUP`. Messages without attempts left are in `tallymq dead-letter list GROUP TOPIC`.
      # A planned wait, a pause or a rate limit makes nothing overdue.
      - alert: TallyMQGroupBehind
        expr: max by (job, group, topic) (tallymq_group_overdue_seconds) > 900
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} has not finished messages of {{ $labels.topic }} for {{ $value | humanizeDuration }}."
          description: >-
            Its consumers are down, stuck, too slow, or fail at a message again and again. Nothing is lost: what waits is
            kept. `tallymq group unfinished GROUP` shows the oldest messages, with their keys and last errors. Fix the
            cause, then run `tallymq group retry GROUP`.
      - alert: TallyMQGroupWithoutConsumers
        expr: max by (job, group) (tallymq_group_without_consumers_seconds) > 300
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} has unfinished messages and no consumer for {{ $value | humanizeDuration }}."
          description: >-
            Its messages are kept, also beyond their retention. Start a consumer, or delete the group if it is no longer
            used: `tallymq group delete NAME`.
      - alert: TallyMQGroupTopicUnread
        expr: max by (job, group, topic) (tallymq_group_topic_unread_seconds) > 300
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} has consumers, but has had none on {{ $labels.topic }} for {{ $value | humanizeDuration }}."
          description: >-
            Its messages there are kept, also beyond their retention. Start a consumer of the topic in this group, or
            give the topic up if the group no longer needs it: `tallymq group leave GROUP TOPIC`.
      - alert: TallyMQDeadLetters
        expr: sum by (job, group, topic) (max_over_time(tallymq_dead_letters[2m])) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} has dead letters on {{ $labels.topic }}."
          description: >-
            Its consumers gave up on these messages, and they count as stored. `tallymq dead-letter list GROUP TOPIC`
            shows the reasons. Fix the cause and `redrive` them, or `delete` them.
      # Leaders scan every five minutes, so a new leader reports late.
      - alert: TallyMQDeadLettersExpiring
        expr: sum by (job, group, topic) (max_over_time(tallymq_dead_letters_expiring[10m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: "Dead letters of group {{ $labels.group }} on {{ $labels.topic }} expire within three days."
          description: >-
            They will be deleted for good. Redrive them with `tallymq dead-letter redrive GROUP TOPIC`, or keep them
            with `tallymq group update GROUP --keep-dead-letters forever --expire-after never`.
      - alert: TallyMQMirrorBehind
        expr: max by (job, mirror, topic) (tallymq_mirror_lag_seconds) > 300
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Mirror {{ $labels.mirror }} is over five minutes behind on {{ $labels.topic }}."
          description: >-
            A failover would lack those messages. `tallymq mirror show MIRROR` has the last error. The mirror resumes
            by itself, and misses nothing while the outage is shorter than the source's retention.
      - alert: TallyMQMirrorMissedMessages
        expr: increase(tallymq_mirror_missed_messages_total[1h]) > 0
        labels:
          severity: page
        annotations:
          summary: "A mirror on {{ $labels.instance }} has missed messages."
          description: >-
            Its source deleted them before they were copied. `tallymq mirror show MIRROR` counts them by topic. Raise
            the topic's retention at the source.
      - alert: TallyMQWebhookDown
        expr: max by (job, group) (tallymq_webhook_up{kind="messages"}) == 0
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "The webhook of {{ $labels.group }} has been down, blocked or disabled for ten minutes."
          description: >-
            `tallymq webhook show GROUP` has the last error. Once the group has started on the topic, its messages are
            kept, also beyond their retention.
      - alert: TallyMQRelayBacklogGrowing
        expr: >-
          max by (job, table, group) (tallymq_relay_backlog_seconds) > 300
          or max by (job, table, group) (tallymq_relay_backlog_rows > 10000 and deriv(tallymq_relay_backlog_rows[5m]) > 0)
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The backlog of {{ $labels.table }} is growing, or is over five minutes old."
          description: >-
            Its messages are safe, but late. `tallymq relay status` shows where they wait, and the relay's log says
            whether the cluster is unavailable. A paused or throttled topic holds its rows back too.
      - alert: TallyMQRelayDown
        expr: >-
          max by (job, table, group) (last_over_time(tallymq_relay_up[1d]))
          unless max by (job, table, group) (tallymq_relay_up) == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "No relay of group {{ $labels.group }} reads {{ $labels.table }}."
          description: >-
            Its rows wait, and their number is unknown. Start `tallymq relay`, or read in its log why it cannot use
            the database.
      - alert: TallyMQRelayRowsRejected
        expr: max by (job, table, group) (tallymq_relay_rejected_rows) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Rows of {{ $labels.table }} were set aside."
          description: >-
            `tallymq relay status` shows the reasons. Correct the rows and run `tallymq relay retry`, or delete them.
      - alert: TallyMQSinkDown
        expr: >-
          max by (job, topic, group) (last_over_time(tallymq_sink_up[1d]))
          unless max by (job, topic, group) (tallymq_sink_up) == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "No sink of group {{ $labels.group }} applies {{ $labels.topic }}."
          description: >-
            Start `tallymq sink`, or read in its log why it cannot use the database. Once the group has started on the
            topic, its messages are kept, also beyond their retention.
      - alert: TallyMQSagaStuck
        expr: max by (job, group, saga) (tallymq_sagas{state="stuck"}) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Sagas {{ $labels.saga }} of {{ $labels.group }} are stuck."
          description: >-
            They are neither done nor undone. `tallymq saga list --state stuck` shows the reasons. Remove the cause,
            and run `tallymq saga retry --stuck`.
      - alert: TallyMQSagasNotCounted
        expr: >-
          max by (job) (last_over_time(tallymq_saga_up[1d]))
          unless max by (job) (tallymq_saga_up) == 1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Job {{ $labels.job }} does not count its sagas."
          description: >-
            A stuck saga would raise no alert. Start `tallymq saga metrics`, or give it back its database.
      - alert: TallyMQShardTimeOff
        expr: abs(tallymq_shard_time_ahead_seconds) > 10
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "The time of shard {{ $labels.shard }} is {{ $value | humanizeDuration }} off the nodes' clocks."
          description: >-
            Its delayed messages come early or late. Correct the nodes' clocks if they are wrong. If they are right, run
            `tallymq shard sync-time {{ $labels.shard }}`.
      - alert: TallyMQCertificateExpires
        expr: tallymq_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "The {{ $labels.certificate }} of {{ $labels.instance }} expires within 14 days, or has expired."
          description: >-
            New connections fail once it has expired. Replace the file; the node reloads it. If the cluster should have
            renewed it, the node's log says why not, at `a certificate was not renewed`.
      - alert: TallyMQCredentialExpires
        expr: min by (job, user, kind) (tallymq_credential_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "A {{ $labels.kind }} that {{ $labels.user }} still uses expires within 14 days, or has expired."
          description: >-
            Its clients are rejected once it has expired. `tallymq cluster health` names it. Give them a new
            certificate, or a key from `tallymq user add-key USER`. The alert ends when the key is deleted, or 25 hours
            after the last use.
      - alert: TallyMQCertificateReloadFailed
        expr: max by (job, instance) (tallymq_certificate_reload_failed) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed TLS files."
          description: >-
            It serves with the old ones, but may not start again. Its log says why, at `cannot reload certificates`.
