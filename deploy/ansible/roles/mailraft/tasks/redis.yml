---
# This runs once, because the admin may swap the primary and the replica later.
# The replication password is always new, so that the existing server can't be
# made to follow an empty one.
- name: Keep any Redis password, and generate a new one for replication
  ansible.builtin.shell:
    cmd: |
      set -e
      password=$(sed -n 's/^requirepass  *//; T; p; q' /etc/redis/second-server.conf /etc/redis/redis.conf) || true
      printf '%s\n' "${password:-$(openssl rand -hex 24)}"
      openssl rand -hex 24
  register: mailraft_redis
  changed_when: false
  no_log: true
  when: mailraft_is_source

- name: Configure Redis
  ansible.builtin.template:
    src: "{{ item | basename }}.j2"
    dest: "{{ item }}"
    group: redis
    mode: "0640"
  diff: false
  loop: [/var/lib/redis/role.conf, /etc/redis/second-server.conf]

- name: Include the Redis configuration
  ansible.builtin.lineinfile:
    path: /etc/redis/redis.conf
    line: include /etc/redis/second-server.conf
  diff: false # the context could include a password

- name: Give Rspamd the password
  ansible.builtin.lineinfile:
    path: /etc/rspamd/local.d/redis.conf
    regexp: ^\s*password\s*=
    line: password = "{{ hostvars[mailraft_plan.source].mailraft_redis.stdout_lines[0] | trim('"') }}";
    group: _rspamd
    mode: "0640"
  diff: false
  no_log: true

- name: Restart Redis and Rspamd # noqa: command-instead-of-module
  ansible.builtin.command: systemctl restart redis-server rspamd
  changed_when: true

- name: Never change the Redis roles again
  ansible.builtin.import_tasks: finish.yml
  vars:
    mailraft_step: redis
