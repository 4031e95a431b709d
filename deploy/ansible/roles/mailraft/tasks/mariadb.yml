---
# This runs once. Repairing replication means choosing which data to lose, so that's left to the admin.
- name: Configure MariaDB
  ansible.builtin.template:
    src: 90-second-server.cnf.j2
    dest: /etc/mysql/mariadb.conf.d/90-second-server.cnf
    mode: "0644"
    force: "{{ mailraft_host.stage == 'new' }}" # keep a survivor's edits

- name: Disable MariaDB's socket unit, which listens on all addresses
  ansible.builtin.systemd:
    name: mariadb.socket
    state: stopped
    enabled: false

- name: Apply MariaDB's configuration
  ansible.builtin.import_tasks: restart.yml
  vars:
    mailraft_unit: mariadb
    mailraft_unit_file: /etc/mysql/mariadb.conf.d/90-second-server.cnf
    mailraft_after_restart: systemctl try-reload-or-restart postfix # or it may defer mail for a minute

# The dump drops tables, so it must never replicate back. The sender stops
# following the receiver before it sends anything, and the receiver doesn't log
# what it loads. Accounts come last, because a grant can depend on a table.
- name: Copy the databases and accounts
  mailraft.deploy.stream:
    sender: "{{ mailraft_tunnel[mailraft_plan.source] }}"
    receiver: "{{ mailraft_tunnel[mailraft_plan.target] }}"
    is_sender: "{{ mailraft_is_source }}"
    send: |
      password=$(openssl rand -hex 16)
      follow() {
        echo "grant replication slave on *.* to replica@'{{ mailraft_tunnel_prefix }}.%' identified by '$password';"
        echo "change master to master_host='$1', master_user='replica', master_password='$password',"
        echo "  master_use_gtid=slave_pos, master_ssl=0;"
      }
      mariadb -e "stop slave; reset slave all; set global gtid_slave_pos=''" >&2

      echo "stop slave; reset slave all; reset master;"
      mariadb-dump --single-transaction --master-data --gtid --routines \
        {{ mailraft_unreplicated_tables | map('quote') | map('regex_replace', '^', '--ignore-table-data=') | join(' ') }} \
        --databases {{ mailraft_databases | map('quote') | join(' ') }}
      mariadb-dump --system=users --insert-ignore
      follow {{ mailraft_tunnel_address }}
      follow {{ mailraft_peer_tunnel_address }} | mariadb --skip-print-query-on-error --init-command="set sql_log_bin=0" >&2
    receive: |
      test -e {{ mailraft_todo_dir }}/mariadb
      mariadb --skip-print-query-on-error --skip-reconnect --max-allowed-packet=1G --init-command="set sql_log_bin=0"

- name: Start MariaDB replication
  ansible.builtin.shell:
    cmd: |
      mariadb -e "start slave" || exit
      for attempt in $(seq 60); do
        case $(mariadb -Ne "show status like 'Slave_running'") in *ON) exit 0 ;; esac
        sleep 1
      done
      mariadb -Ee "show slave status" >&2
      exit 1
  changed_when: true

- name: Never overwrite these databases again
  ansible.builtin.import_tasks: finish.yml
  vars:
    mailraft_step: mariadb
