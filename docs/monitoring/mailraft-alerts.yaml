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
