---
# These settings are described in docs/pair/install.md.
mailraft_package: "{{ inventory_dir }}/mailraft_*.deb"
mailraft_address: "{{ ansible_host | default(inventory_hostname) }}"

mailraft_test_user: ""
mailraft_databases: []
mailraft_unreplicated_tables: []
mailraft_replicate_redis: false
mailraft_floating_ip: ""
mailraft_certificate_names: []
mailraft_certificate_email: ""

mailraft_extra_packages: []
mailraft_extra_paths: []
mailraft_ignored_services: []
mailraft_ignored_databases: []
mailraft_ignored_paths: []
mailraft_confirm: []

mailraft_wait_seconds: 300
