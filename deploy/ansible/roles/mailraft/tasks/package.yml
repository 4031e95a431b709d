---
# Upgrades are left to apt, since the package already restarts one member at a time.
- name: Upload the package
  ansible.builtin.copy:
    src: "{{ mailraft_package_files[0] }}"
    dest: /var/cache/mailraft.deb
    mode: "0644"
  diff: false

# Given a file, the apt module calls dpkg, which doesn't wait for other installations.
- name: Install the package # noqa: command-instead-of-module
  ansible.builtin.shell: apt-get install --yes -o DPkg::Lock::Timeout=600 /var/cache/mailraft.deb && rm /var/cache/mailraft.deb
  environment:
    DEBIAN_FRONTEND: noninteractive
  changed_when: true
