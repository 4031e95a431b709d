# Alert rules for Prometheus. The member on which a command must be run is in the label "instance", if
# there is one. Otherwise any member will do.
#
# Each expression is in one line. A boundary is a job: give each one its own job_name.
groups:
  - name: mailraft
    rules:
      - alert: MailraftNotMonitored
        expr: absent(mailraft_health)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No member answers Prometheus
          description: Run `mailraft status` on a member. If it does not answer either, run `systemctl restart mailraft` there.

      - alert: MailraftNoQuorum
        expr: min by (job) (mailraft_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member has no contact to a majority, and accepts and delivers no mail
          description: Start the members that are down, see `mailraft boundary members`. If a majority is lost for good, see `mailraft boundary recover --help`.

      - alert: MailraftMemberDown
        expr: max by (job) (mailraft_members{state="down"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members are down"
          description: Find them with `mailraft boundary members`, and run `systemctl restart mailraft` there. If a member will not return, replace it with `mailraft boundary token --replace NAME`.

      - alert: MailraftAcceptsNoMail
        expr: mailraft_answer{question="accepted"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} accepts no mail"
          description: Run `mailraft status` there. It shows the reason and the command that helps.

      - alert: MailraftDiskNearlyFull
        expr: mailraft_pressure_level{resource="disk"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full
          description: Free disk space, or enlarge the disk. `mailraft status` shows how much is missing until no new mail is accepted.

      - alert: MailraftDatabaseDown
        expr: max by (job, database, copy) (mailraft_copy_active == 1 and mailraft_copy_healthy == 0) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Mail for {{ $labels.database }} waits, because its active copy {{ $labels.copy }} is down
          description: Start its mailbox server, or activate another copy with `mailraft database activate DATABASE --copy NAME`. `mailraft database show DATABASE` shows which copies are healthy.

      - alert: MailraftCopyStale
        expr: max by (job, database, copy) (mailraft_copy_stale) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Copy {{ $labels.copy }} of {{ $labels.database }} has stopped following the active copy
          description: Repair its replication. `mailraft status` shows how far it is behind, and when a failover would begin to lose mail.

      - alert: MailraftMailboxesNotReplicated
        expr: max by (job, database, copy) (mailraft_copy_failed_mailboxes) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} mailboxes of {{ $labels.database }} are not replicated to copy {{ $labels.copy }}"
          description: "`mailraft database show DATABASE` names them, with their errors."

      - alert: MailraftDestinationDown
        expr: max by (job, queue) (mailraft_destination_down) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The server for {{ $labels.queue }} accepts no mail
          description: "`mailraft queue list` shows its last reply. Correct the cause at that server, then run `mailraft queue retry QUEUE`."

      - alert: MailraftMailWaits
        expr: max by (job) (mailraft_answer{question="delivered"}) == 0 or max by (job) (mailraft_messages_unavailable) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Mail for mailbox databases is not delivered
          description: Run `mailraft status`. It shows the reason and the command that helps.

      - alert: MailraftQueueSuspended
        expr: max by (job) (mailraft_queues_suspended) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} queues have been suspended for two hours"
          description: "`mailraft queue list` shows the reasons, and `mailraft boundary events` shows who has suspended them. Resume them with `mailraft queue resume --all`."

      - alert: MailraftNotProtected
        expr: max by (job) (mailraft_answer{question="protected"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The loss of another disk may lose mail
          description: Run `mailraft status`. It shows the reason and the command that helps.

      - alert: MailraftContentDamaged
        expr: increase(mailraft_content_damaged_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged mail on its disk"
          description: It repairs the mail with copies from other members, see `mailraft status`. Check the disk with `smartctl -a DEVICE`, and replace it if it is failing.

      - alert: MailraftContentLost
        expr: max by (job) (mailraft_content_lost) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No member has the content of {{ $value }} messages
          description: If a removed disk may have them, run `mailraft salvage DIR`. `mailraft message list --state content-lost` lists their senders.

      - alert: MailraftClockWrong
        expr: max by (job, peer) (mailraft_clock_offset_seconds) > 5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.peer }} differs from the clock of the leader
          description: Run `timedatectl` on both, and enable time synchronization where it is off. `mailraft status` shows by how much the clocks differ.

      - alert: MailraftCertificateExpires
        expr: mailraft_smtp_certificate_expiry_seconds < 3 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate {{ $labels.file }} for SMTP clients of {{ $labels.instance }} expires soon
          description: Renew it, for example with `certbot renew`. The member uses the new file by itself; `mailraft status` shows when it expires.

      - alert: MailraftIdentityExpires
        expr: mailraft_tls_cert_expiry_seconds{role="member"} < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate with which {{ $labels.instance }} identifies itself to other members expires soon
          description: A member renews it by itself while it has contact to the leader. See `mailraft boundary ca show`, and the warnings in `journalctl -u mailraft -p warning`.
