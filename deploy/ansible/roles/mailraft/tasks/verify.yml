---
- name: Wait until a failover would succeed
  ansible.builtin.shell:
    cmd: until [ $SECONDS -ge {{ mailraft_wait_seconds | int }} ] || mailraft check; do sleep 3; done
    executable: /bin/bash
  changed_when: false

# The initial sync can take days, so it's enough that it's running.
- name: Check the health of the pair
  ansible.builtin.shell: mailraft status >&2; mailraft status -o json
  register: mailraft_status
  until: mailraft_status.rc == 0 or (mailraft_status.rc < 3 and mailraft_status.stdout | from_json | mailraft.deploy.is_only_syncing)
  retries: 12
  delay: 5
  changed_when: false
  failed_when: mailraft_status.rc > 2

- name: Check that the same services are running on both servers
  ansible.builtin.shell:
    cmd: |
      for name in {{ mailraft_plan.services | map('quote') | join(' ') }}; do
        systemctl is-active --quiet "$name" || { systemctl status --no-pager "$name" >&2; exit 1; }
      done
  changed_when: false

- name: Check MariaDB replication
  ansible.builtin.command: mariadb -Ne "show status like 'Slave_running'"
  register: mailraft_mariadb_status
  until: mailraft_mariadb_status.stdout.endswith('ON')
  retries: 24 # MariaDB reconnects once a minute
  delay: 5
  changed_when: false
  when: mailraft_databases | length > 0

- name: Check Redis replication
  ansible.builtin.shell: REDISCLI_AUTH=$(sed -En 's/^requirepass "?([^"]*)"?/\1/p' /etc/redis/second-server.conf) redis-cli info replication
  register: mailraft_redis_status
  until: mailraft_redis_status.stdout is search('master_link_status:up|slave0:')
  retries: 120
  delay: 5
  changed_when: false
  when: mailraft_replicate_redis | bool

- name: Check that the servers match
  ansible.builtin.command: mailraft host compare
  register: mailraft_comparison
  until: mailraft_comparison.rc == 0
  retries: 5 # the other server may still be starting
  delay: 5
  changed_when: false
  when: mailraft_is_source
