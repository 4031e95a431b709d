---
# These checks only collect their failures, so that the run can print its summary before it fails.
- name: Wait until a failover would succeed
  ansible.builtin.shell:
    cmd: until [ $SECONDS -ge {{ mailraft_wait_seconds | int }} ] || mailraft check; do sleep 3; done
    executable: /bin/bash
  changed_when: false

# The file outlasts a failed run, so that repeating the run can't turn a failure into a warning.
- name: Find out whether this server is new
  ansible.builtin.stat:
    path: /var/lib/mailraft-deploy/unverified
  register: mailraft_unverified

# The watchdog only reports a finding once two runs, 20 seconds apart, have seen it. Until then, a broken server looks healthy.
- name: Have the new server's watchdog check everything as it is now # noqa: command-instead-of-module
  ansible.builtin.shell: systemctl reload mailraft-host; sleep 45
  changed_when: false
  when: mailraft_unverified.stat.exists

- name: Check the health of the pair
  ansible.builtin.command: mailraft status -o json
  register: mailraft_status
  until: >-
    not mailraft_status.stdout | default('{}', true) | from_json | mailraft.deploy.list_status_failures(mailraft_unverified.stat.exists)
  retries: 12
  delay: 5
  changed_when: false
  failed_when: false

- name: Check that the same services are running on both servers
  ansible.builtin.shell:
    cmd: |
      for name in {{ mailraft_plan.services | map('quote') | join(' ') }}; do
        systemctl is-active --quiet "$name" || echo "$name isn't running. Run 'systemctl status $name'."
      done
  register: mailraft_stopped
  changed_when: false

# "host connect" skips this probe on the new server, whose Postfix is still closed at that point.
- name: Check that mailraft can send bounces
  ansible.builtin.command: runuser -u mailraft -- timeout 45 bash -c 'head -c 3 </dev/tcp/127.0.0.1/925'
  register: mailraft_bounce_greeting
  changed_when: false
  failed_when: false

- name: Check MariaDB replication
  ansible.builtin.command: mariadb -Ne "show status like 'Slave_running'"
  register: mailraft_mariadb_status
  until: mailraft_mariadb_status.stdout.endswith('ON')
  retries: 24 # MariaDB reconnects once a minute
  delay: 5
  changed_when: false
  failed_when: false
  when: mailraft_databases | length > 0

- name: Check Redis replication
  ansible.builtin.shell: REDISCLI_AUTH=$(sed -En 's/^requirepass "?([^"]*)"?/\1/p' /etc/redis/second-server.conf) redis-cli info replication
  register: mailraft_redis_status
  until: mailraft_redis_status.stdout is search('master_link_status:up|slave0:')
  retries: 120
  delay: 5
  changed_when: false
  failed_when: false
  when: mailraft_replicate_redis | bool

- name: Check that the servers match
  ansible.builtin.command: mailraft host compare
  register: mailraft_comparison
  until: mailraft_comparison.rc == 0
  retries: 5 # the other server may still be starting
  delay: 5
  changed_when: false
  failed_when: false
  when: mailraft_is_source

# From ansible-core 2.19, a template without any output yields None.
- name: Collect the failures
  ansible.builtin.set_fact:
    mailraft_failures: "{{ (lookup('ansible.builtin.template', 'failures.j2') or '').splitlines() | select | list }}"

- name: Record that this server has passed
  ansible.builtin.file:
    path: /var/lib/mailraft-deploy/unverified
    state: absent
  when: mailraft_failures | length == 0
