---
# A handler would be forgotten if the run were interrupted, so compare times instead.
- name: Restart one server at a time if the configuration is newer than {{ mailraft_unit }}
  ansible.builtin.shell:
    cmd: |
      set -e
      if systemctl is-active --quiet {{ mailraft_unit }}; then
        started=$(systemctl show --timestamp=us+utc -P InactiveExitTimestamp {{ mailraft_unit }})
        newer=$(find {{ mailraft_unit_file }} -newermt "$started")
        [ -n "$newer" ] || exit 0
      fi
      systemctl restart {{ mailraft_unit }}
      {{ mailraft_after_restart | default('') }}
      echo restarted
  register: mailraft_restart
  changed_when: mailraft_restart.stdout != ''
  throttle: 1
