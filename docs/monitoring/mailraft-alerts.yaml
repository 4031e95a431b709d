# Alert rules for Prometheus. The members judge the health themselves, so these rules say the same as "mailraft check".
#
# Each expression is in one line. Give each boundary its own job_name, which begins with "mailraft".
groups:
  - name: mailraft
    rules:
      - alert: MailraftCritical
        expr: max by (job) (mailraft_health) == 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Mail of {{ $labels.job }} is not accepted or not delivered, or may be lost
          description: Run `mailraft status` on each member. It shows the reason and the command that helps.

      - alert: MailraftDegraded
        expr: max by (job) (mailraft_health) >= 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has a fault"
          description: Run `mailraft status` on each member. It shows the reason and the command that helps.

      # Only a site behind Postfix has the series of the next four rules. They name the cause of the two alerts above.
      - alert: MailraftMailUnreadable
        expr: min by (job) (mailraft_answer{question="readable"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The users of {{ $labels.job }} cannot read their mail
          description: Run `mailraft status` on a member. It shows the reason and the command that helps.

      - alert: MailraftNoFailover
        expr: min by (job) (mailraft_answer{question="failover"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A failover of {{ $labels.job }} would not work
          description: Run `mailraft status` on a member. It shows the reason and the command that helps.

      - alert: MailraftServerFault
        expr: max by (job, server, kind) (mailraft_server_finding) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The server {{ $labels.server }} has the fault {{ $labels.kind }}
          description: Run `mailraft status` on a member. It shows the details and the command that helps.

      - alert: MailraftServerSilent
        expr: min by (job, server) (mailraft_server_silent) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The server {{ $labels.server }} does not report, so its Postfix, HAProxy and Dovecot are not watched
          description: If that host is up, run `systemctl restart mailraft-host` on it.

      - alert: MailraftMailboxStuck
        expr: max by (job) (mailraft_mailboxes_stuck) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Mail for a mailbox of {{ $labels.job }} has waited for hours
          description: Run `mailraft status` on a member. It shows the recipient and the last reply.

      - alert: MailraftMailNotRestored
        expr: max by (job) (mailraft_resubmit_incomplete) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Users of {{ $labels.job }} may lack mail after a failover
          description: Run `mailraft status` on a member. It shows the mailboxes, and the command that sends the mail again.

      - alert: MailraftProcessDown
        expr: up == 0 and on (job) (up{job=~"mailraft.*"} or last_over_time(mailraft_health[1d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The member or front end {{ $labels.instance }} does not answer Prometheus
          description: Run `mailraft status` on a member. If mailraft runs there, check `listen` in `[http]` and the firewall.

      - alert: MailraftFrontEndRefused
        expr: mailraft_frontend_header_refused == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.member }} refuses all clients of the front end {{ $labels.instance }}
          description: Add the front end to `proxy-from` of that listener, and run `systemctl restart mailraft` on the member.

      - alert: MailraftDown
        expr: max by (job) (up{job=~"mailraft.*"}) == 0 or max by (job) (last_over_time(mailraft_health[1d])) unless max by (job) (mailraft_health)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No member of {{ $labels.job }} answers Prometheus
          description: Run `mailraft status` on a member. If it does not answer either, run `systemctl restart mailraft` there.

      - alert: MailraftNotMonitored
        expr: absent(up{job=~"mailraft.*"}) and absent(mailraft_health)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus knows no member
          description: Add the members to `scrape_configs`. `mailraft boundary members` lists them.
