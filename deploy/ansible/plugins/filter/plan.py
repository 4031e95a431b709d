"""Decides what a run has to do, and lists every reason not to do it.

The two plan filters take the results of the survey module by inventory name, and the
settings from roles/mailraft/vars/main.yml. They have no side effects.
"""

import ipaddress
import re

WALKTHROUGH = "/usr/share/doc/mailraft/docs/pair/install-by-hand.md"
RECIPES = "/usr/share/doc/mailraft/docs/pair/services.md"
RECOVERY = "/usr/share/doc/mailraft/docs/queue/recovery.md"
PAIR_RECOVERY = "/usr/share/doc/mailraft/docs/pair/recovery.md"
RENAME = "Give the server another DNS name in /etc/hosts and in Postfix's myhostname, keeping its short hostname."

# What the new server gets, if the existing one has it.
PACKAGES = re.compile(r"postfix|dovecot|mariadb|redis|rspamd|fail2ban|apache2|libapache2|nginx|libnginx|php|roundcube|dbconfig"
                      r"|libsasl2-modules|opendkim|opendmarc|spamass|(spam[cd]|unbound|dns-root-data)$"
                      r"|(acl|ca-certificates|cron|ipset|iptables|python3-systemd|rsyslog|sqlite3|ssl-cert)$")
OPTIONAL_SERVERS = re.compile(r"apache2|nginx|fail2ban|redis-server|rspamd|mariadb-server|php[\d.]+-fpm"
                              r"|unbound|opendkim|opendmarc|spamd|spamass-milter")
PATHS = ["/etc/aliases", "/etc/apache2", "/etc/dovecot", "/etc/fail2ban", "/etc/mailname", "/etc/mysql/mariadb.conf.d", "/etc/nginx",
         "/etc/php", "/etc/phpmyadmin", "/etc/postfix", "/etc/postfix-policyd-spf-python", "/etc/postfixadmin", "/etc/redis",
         "/etc/roundcube", "/etc/rspamd", "/etc/unbound", "/var/lib/rspamd/dkim",
         "/etc/dkimkeys", "/etc/opendkim", "/etc/opendkim.conf", "/etc/opendmarc", "/etc/opendmarc.conf", "/etc/spamassassin",
         "/etc/default/opendkim", "/etc/default/opendmarc", "/etc/default/spamd", "/etc/default/spamass-milter"]
# What it must never get.
HOST_PATHS = ["/etc/mailraft", "/etc/ssh", "/etc/wireguard", "/var/lib/mailraft", "/var/lib/mysql", "/var/spool/postfix"]

# What these groups allow depends on the host, for example on its sudoers file, so their members aren't copied.
PRIVILEGED_GROUPS = {"adm", "admin", "disk", "docker", "incus-admin", "kmem", "libvirt", "lxd", "root", "shadow", "staff", "sudo",
                     "systemd-journal", "wheel"}
# This replaces a primary group that can't be copied. Unlike nogroup, it has no rights to any of the copied files.
POWERLESS_GROUP = "mailraft-none"
# The members of these groups can become root.
ROOT_EQUIVALENT_GROUPS = {"disk", "docker", "google-sudoers", "incus-admin", "libvirt", "lxd", "sudo"}

# The values allowed in mailraft_confirm. None of them can discard mail.
MAILRAFT_FACTS = ["public", "virtual-users"]
PLAYBOOK_FACTS = ["sqlite", "repositories", "firewall", "dropped-names", "spare-ip"]

FRESH_LISTENERS = ["sshd", "systemd", "systemd-resolve"]

UNJOINED = ("new", "joining")
PAIRED = ("connecting", "connected")


def find_interface(host):
    """Returns the name and network of the interface with the host's address, or None."""
    for interface in host["interfaces"]:
        address = ipaddress.ip_interface(interface["address"])
        if str(address.ip) == host["address"]:
            return interface["name"], address.network
    return None


def parse_ipv4(text):
    try:
        return ipaddress.IPv4Address(str(text))
    except ValueError:
        return None


def is_within(path, directories):
    return (path.rstrip("/") + "/").startswith(tuple(directory.rstrip("/") + "/" for directory in directories))


def describe_public_address(host):
    """Returns the address to publish in DNS, or a placeholder if the host only knows a private one."""
    address = parse_ipv4(host["address"])
    networks = map(ipaddress.ip_network, ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"])
    return str(address) if address and not any(address in network for network in networks) else f"PUBLIC-IP-OF-{host['hostname']}"


def list_copied_paths(extra_paths):
    return PATHS + list(extra_paths)


def list_service_accounts(host, source):
    """Returns the accounts on host that run services, including the one that owns the mail on source."""
    return {name: account for name, account in host["accounts"].items()
            if name != "root" and (account["is_service"] or name == source["storage"].get("owner"))}


def list_account_commands(source, target):
    """Returns the commands that give the target's accounts the same rights to the copied files as on the source.

    tar falls back to the numeric ID of an unknown owner, which may be someone else's. It drops an ACL with an unknown
    name, which gives the file's group the rights of the ACL's mask. So every name must exist before the copy.
    """
    owners, services = source["owners"], list_service_accounts(target, source)
    created = {name: source["accounts"][name] for name in owners["users"] if name not in target["accounts"]}
    groups = {*target["groups"], *owners["groups"], *(account["group"] for account in created.values())}
    commands = [["groupadd", "--system", group] for group in sorted(groups - set(target["groups"]))]

    def choose_primary_group(account):
        if account["group"] in groups - PRIVILEGED_GROUPS:
            return account["group"]
        commands.append(["groupadd", "--system", "--force", POWERLESS_GROUP])
        return POWERLESS_GROUP

    for name, account in created.items():
        group = choose_primary_group(account)
        commands.append(["useradd", "--system", "--shell", "/usr/sbin/nologin", "--home-dir", account["home"], "--gid", group, name])
        services[name] = {"group": group, "groups": [group]}

    for name, account in list_service_accounts(source, source).items():
        if name in services:
            wanted, current = set(account["groups"]), set(services[name]["groups"])
            missing = (wanted & groups) - current - PRIVILEGED_GROUPS
            surplus = (current & set(owners["groups"])) - wanted
            if services[name]["group"] in surplus:
                commands.append(["usermod", "--gid", choose_primary_group(account), name])
                surplus.remove(services[name]["group"])
            commands += [["gpasswd", "--add", name, group] for group in sorted(missing)]
            commands += [["gpasswd", "--delete", name, group] for group in sorted(surplus)]
    return commands


def check_hosts(hosts, settings):
    """Yields the problems that apply to both kinds of cluster."""
    for key, label in ("machine_id", "machine ID"), ("hostname", "hostname"):
        if len({host[key] for host in hosts.values()}) < len(hosts):
            yield f"Each host needs its own {label}. Check that the inventory doesn't list a host twice."
    if len({host["cluster"] for host in hosts.values()} - {""}) > 1:
        yield "These hosts belong to different clusters."
    if len(settings["package_files"]) != 1 and any("mailraft" not in host["packages"] for host in hosts.values()):
        yield f"Exactly one file must match {settings['package']}. Put the package there, or set mailraft_package."

    for name, host in hosts.items():
        if host["release"] not in ("12", "13"):
            yield f"{name} must run Debian 12 or 13."
        if not find_interface(host):
            yield f"{name} doesn't have the address {host['address']}. Set its mailraft_address to an IPv4 address from 'ip address'."
        if "mailraft" not in host["packages"] and any(path.startswith("/var/lib/mailraft/") for path in host["signs_of_use"]):
            yield f"{name} has data in /var/lib/mailraft, but no mailraft package. Install it, or move the data aside."


def standalone_plan(hosts, settings):
    """Returns the problems, and the seed: the member that the other hosts join through."""
    problems = list(check_hosts(hosts, settings))
    if len(settings["witnesses"]) > 1:
        problems.append("Only one host can have mailraft_is_witness.")

    known = {member["name"] for host in hosts.values() for member in host["members"]}
    for name, host in hosts.items():
        if host["stage"] in ("initialized", *PAIRED):
            problems.append(f"{name} is a server of a pair.")
        elif not host["cluster"] and (host["hostname"] in known or len(known) >= len(hosts)):
            problems.append(f"The cluster exists, but {name} has no member. See 'Replace a failed member' in {RECOVERY}.")

    # Prefer an existing member, or a host that has lost its disk would found a second cluster.
    def rank(name):
        return not hosts[name]["cluster"], name in settings["witnesses"], not hosts[name]["members"]

    return {"problems": problems, "seed": min(hosts, key=rank),
            "public_addresses": {name: describe_public_address(host) for name, host in hosts.items()}}


class Pair:
    """The source is the server that has the mail, and the target is the one being built.

    In a finished pair, the two are interchangeable, and todo is empty.
    """

    def __init__(self, hosts, settings):
        self.hosts, self.settings = hosts, settings
        self.source_name, self.target_name = sorted(settings["servers"], key=lambda name: self.is_new(hosts[name]))
        self.witness_name = settings["witness"]
        self.source, self.target, self.witness = hosts[self.source_name], hosts[self.target_name], hosts[self.witness_name]
        self.is_paired = self.source["stage"] in PAIRED
        self.names = list(settings["certificate_names"])

        # Until the files have been copied, the inventory can still change the list of steps.
        self.todo = list(self.target["todo"])
        if "files" in self.todo or not (self.todo or self.target["signs_of_use"]):
            self.todo = ["files"] + ["mariadb"] * bool(settings["databases"]) + ["redis"] * settings["replicate_redis"] + ["join"]

        self.packages = [name for name in self.source["packages"] if PACKAGES.match(name)] + list(settings["extra_packages"])
        self.replaces_server = self.is_paired and bool(self.todo) and self.target["stage"] in UNJOINED
        self.replaces_witness = self.is_paired and self.witness["stage"] in UNJOINED

    @staticmethod
    def is_new(host):
        return bool(host["todo"]) or not host["signs_of_use"]

    def check_roles(self):
        source, target, witness = self.source, self.target, self.witness
        if unfinished := [name for name in self.settings["servers"] if self.is_new(source) and self.hosts[name]["stage"] in PAIRED]:
            yield (f"The last run didn't finish on {unfinished[0]}. If 'mailraft status' shows that it has all the mail, run this there "
                   "and try again: postconf -X master_service_disable; systemctl restart postfix; nft delete table inet mailraft-deploy; "
                   "rm /etc/systemd/system/*.service.d/mailraft-deploy.conf /var/lib/mailraft-deploy/todo/join; systemctl daemon-reload")
        elif self.is_new(source):
            yield "Neither server has a finished mail system to copy."
        elif not self.todo and not (self.is_paired and target["stage"] in PAIRED):
            found = " and ".join(f"{name} has {self.hosts[name]['signs_of_use'][0]}" for name in (self.source_name, self.target_name))
            yield f"Both servers may hold data ({found}), and they aren't a pair. The second must be a fresh Debian system."
        elif source["stage"] not in ("new", "initialized", *PAIRED) or witness["stage"] not in ("witness", *UNJOINED):
            yield f"{self.source_name} or {self.witness_name} already has another role in a cluster. Run 'mailraft host status' there."
        elif not source["cluster"] and (self.is_paired or witness["cluster"] or target["cluster"]):
            yield f"The cluster exists, but {self.source_name} has no member. See 'Replace a failed member' in {RECOVERY}."
        elif any(host["cluster"] and not host["configured_tunnel"] for host in self.hosts.values()):
            yield "This pair wasn't built by the playbook, which can't take it over."

    def check_progress(self):
        name, target = self.target_name, self.target
        if set(target["todo"].values()) - {self.source["machine_id"]}:
            yield f"{name} was partly built from a different server. Check the inventory."
        if set(self.todo) - {"join"} and (target["stage"] != "new" or "dovecot" in target["services"]):
            yield f"{name} was put into service before the playbook finished, so it may hold data and won't be overwritten."
        if self.todo and not target["todo"]:
            for program in sorted(set(target["listeners"]) - {*FRESH_LISTENERS, *self.settings["ignored_services"]}):
                yield f"{name} may be in use, because {program} accepts connections. If it's new, add that to mailraft_ignored_services."
        if self.todo and "files" not in self.todo:
            missing = set(target["missing_paths"]) - set(self.source["missing_paths"])
            for item in sorted(missing | set(self.settings["extra_packages"]) - set(target["packages"])):
                yield f"The configuration has already been copied, so copy or install {item} on {name} yourself."
        for server in self.settings["servers"]:
            if not self.todo and self.hosts[server]["stage"] == "connecting":
                yield f"{server} is only partly connected. Run 'mailraft host connect' there."

    def check_replacement(self):
        wanted = self.settings["replace"]
        if wanted and (wanted not in self.hosts or not self.is_paired):
            yield f"{wanted} isn't part of an existing pair, so it can't be replaced."
        if self.replaces_server and self.replaces_witness:
            yield f"Two hosts are missing. See 'A pair has lost two hosts' in {PAIR_RECOVERY}."
        elif self.replaces_server or self.replaces_witness:
            name = self.target_name if self.replaces_server else self.witness_name
            host = self.hosts[name]
            if wanted != name and not (host["todo"] or host["cluster"]):
                yield f"{name} is empty. If the old {name} is lost for good, run mailraft.deploy.replace with -e mailraft_replace={name}"

            old = [m for m in self.source["members"] if m["address"] == self.settings["tunnel"][name]]
            if [(m["name"], m["is_witness"]) for m in old] != [(host["hostname"], self.replaces_witness)]:
                yield f"{name} must have the hostname and tunnel address of the host it replaces. See 'mailraft boundary members'."
            elif not old[0]["is_down"] and not host["cluster"]:
                yield f"The old {name} is still running. Shut it down, and wait until 'mailraft status' shows that."

    def check_network(self):
        tunnel = self.settings["tunnel"]
        if not all(map(parse_ipv4, tunnel.values())) or len(set(tunnel.values())) < 3:
            yield "Each host needs its own IPv4 address as its mailraft_tunnel_address."
            return
        subnet = ipaddress.ip_network(f"{tunnel[self.source_name]}/24", strict=False)
        if not subnet.is_private or any(parse_ipv4(address) not in subnet for address in tunnel.values()):
            yield "The tunnel addresses must all be in the same private /24 network."

        for name, host in self.hosts.items():
            if host["configured_tunnel"] not in ("", tunnel[name]):
                yield f"{name} has the tunnel address {host['configured_tunnel']}, but the inventory says {tunnel[name]}."
            if host["configured_address"] not in ("", host["address"]):
                yield f"{name} has the address {host['configured_address']} in its wg0.conf, but the inventory says {host['address']}."
            for interface in host["interfaces"]:
                if interface["name"] == "wg0" and not host["configured_tunnel"]:
                    yield f"{name} already has an interface named wg0."
                if interface["name"] != "wg0" and ipaddress.ip_interface(interface["address"]).network.overlaps(subnet):
                    yield f"{name} already uses {subnet}. Choose other tunnel addresses."

            needed = {"wg0.conf": True, "keepalived.conf": self.settings["floating_ip"], "certbot.conf": self.names}
            for path in host["foreign_files"]:
                if needed[path.rpartition("/")[2]] and (name != self.witness_name or "wg0" in path):
                    yield f"{name} has a {path} that the playbook didn't write, and won't overwrite."

    def check_floating_ip(self):
        wanted, current = self.settings["floating_ip"], self.source["floating_ip"]
        if current not in ("", wanted) and "/etc/keepalived/keepalived.conf" not in self.source["foreign_files"]:
            yield f"mailraft_floating_ip must be {current}. To change it, first edit keepalived.conf on both servers."
        if not wanted or wanted == current:
            return

        interfaces = filter(None, map(find_interface, (self.source, self.target)))
        is_taken = any(i["address"].startswith(f"{wanted}/") for host in self.hosts.values() for i in host["interfaces"])
        if not parse_ipv4(wanted) or is_taken or len({network for _, network in interfaces}) > 1:
            yield "mailraft_floating_ip must be a spare IPv4 address, and both servers must be in the same subnet."
        if self.source["is_floating_ip_taken"] and "spare-ip" not in self.settings["confirm"]:
            yield f"Another machine answers for {wanted}. If that's only your provider's router, add spare-ip to mailraft_confirm."
        if not self.source["has_imaps"]:
            yield f"keepalived checks IMAP on port 993, but {self.source_name} doesn't listen there."

    def list_dropped_names(self, names):
        return sorted(set(names) - {*self.names, self.source["fqdn"], self.target["fqdn"]})

    def check_certificate(self):
        if self.names and not self.source["requested_names"] and self.source["has_nginx_sites"]:
            yield f"The playbook can't add certificates to your nginx sites. Remove mailraft_certificate_names, and follow {RECIPES}."
            return

        for name in self.settings["servers"]:
            host = self.hosts[name]
            if host["requested_names"] and set(host["requested_names"]) != set(self.names):
                yield (f"{name} has a certificate for {', '.join(host['requested_names'])}. Put that in mailraft_certificate_names, or "
                       "delete /var/lib/mailraft-deploy/certificate on both servers to have the playbook request new ones.")
            if host["fqdn"] in self.names:
                yield f"{name} needs a hostname of its own, because both servers will share {host['fqdn']}. {RENAME}"
        if not self.names or self.source["requested_names"]:
            return

        if not self.settings["certificate_email"]:
            yield "Set mailraft_certificate_email, which the certificate authority needs."
        if self.source["has_chain_files"]:
            yield "Replace smtpd_tls_chain_files with smtpd_tls_cert_file and smtpd_tls_key_file, or remove mailraft_certificate_names."
        dropped = self.list_dropped_names(self.source["certificate_names"])
        if dropped and "dropped-names" not in self.settings["confirm"]:
            yield (f"Your certificates also cover {', '.join(dropped)}. Add those names to mailraft_certificate_names. "
                   "If you no longer need certificates for them, add dropped-names to mailraft_confirm.")

    def check_databases(self):
        mariadb, wanted = self.source["mariadb"], self.settings["databases"]
        if (wanted or "mariadb" in self.source["services"]) and not mariadb["is_accessible"]:
            yield f"MariaDB must be running on {self.source_name}, and root must be able to run 'mariadb' without a password."
            return

        if "files" in self.todo:
            for name in sorted(set(mariadb["databases"]) - {*wanted, *self.settings["ignored_databases"]}):
                yield f"Add the database {name} to mailraft_databases or mailraft_ignored_databases."
        if "mariadb" in self.todo:
            if not wanted:
                yield "The playbook has started to replicate MariaDB, so mailraft_databases can't be empty."
            for name in sorted(set(wanted) - set(mariadb["databases"])):
                yield f"MariaDB on {self.source_name} has no database named {name}."
            for address in set(mariadb["primaries"]) - {self.settings["tunnel"][self.target_name]}:
                yield f"MariaDB on {self.source_name} already replicates from {address}."
            if not mariadb["replicated"] and mariadb["bind_address"] not in ("127.0.0.1", "localhost"):
                yield "MariaDB will only listen on 127.0.0.1 and the tunnel. If that's enough, set its bind-address to 127.0.0.1 first."

        is_same = (set(wanted), set(self.settings["unreplicated_tables"])) == (set(mariadb["replicated"]), set(mariadb["unreplicated"]))
        if not is_same and (self.is_paired or "mariadb" not in self.todo):
            yield (f"mailraft_databases and mailraft_unreplicated_tables must be {mariadb['replicated']} and {mariadb['unreplicated']}. "
                   f"To change what's replicated, follow {RECIPES} first.")

    def check_redis(self):
        wanted, is_replicated = self.settings["replicate_redis"], self.source["is_redis_replicated"]
        if "redis" not in self.todo:
            if wanted != is_replicated:
                yield f"mailraft_replicate_redis must be {str(is_replicated).lower()}. To change it, follow {RECIPES}."
            return

        main = "/etc/rspamd/local.d/redis.conf"
        if main not in self.source["redis_settings"] or "redis-server" not in self.source["services"]:
            yield f'mailraft_replicate_redis needs a running Redis, and servers = "127.0.0.1" in {main}.'
        for path in self.source["redis_settings"]:
            if path != main:
                yield f"Remove the 'servers' line from {path}, or it won't use the Redis password."

    def check_copy(self):
        """Yields whatever the target wouldn't inherit, or couldn't use."""
        name, source, settings = self.source_name, self.source, self.settings
        if source["release"] != self.target["release"]:
            yield "Both servers must run the same Debian release."
        for server in settings["servers"]:
            if "." not in self.hosts[server]["fqdn"]:
                yield f"'hostname --fqdn' must print the DNS name of {server}."
        if missing := [package for package in ("dovecot-lmtpd", "dovecot-sieve") if package not in source["packages"]]:
            yield f"Run 'apt install {' '.join(missing)}' on {name} first. This restarts Dovecot."
        if source["system_users"]:
            yield (f"Dovecot lists system accounts, such as {source['system_users'][0]}, which the playbook doesn't copy. "
                   f"If they have no mail, remove Dovecot's passwd userdb. Otherwise, follow {WALKTHROUGH}.")
        for setting in source["bound_settings"]:
            # Without its public address, this list would only have loopback left.
            fix = "Run: postconf -e inet_interfaces=all && systemctl restart postfix" if setting == "inet_interfaces" else "Remove that."
            yield f"The setting '{setting}' names an IP address of {name}, so it won't work on both servers. {fix}"
        if source["has_firewall"] and not self.target["has_firewall"] and "firewall" not in settings["confirm"]:
            yield (f"{name} has a firewall, which isn't copied, but {self.target_name} will open the same ports. "
                   "Set up its firewall first. If it's protected in some other way, add firewall to mailraft_confirm.")

        provided = [*self.packages, *self.target["packages"], "mailraft", "wireguard-tools", "certbot"]
        provided += ["keepalived"] * bool(settings["floating_ip"]) + ["haproxy"] * bool(source["configured_tunnel"])
        for service, package in source["services"].items():
            if package not in provided and service not in settings["ignored_services"]:
                yield (f"{name} runs {service}. If the new server doesn't need it, add it to mailraft_ignored_services. "
                       f"Otherwise, use mailraft_extra_packages and mailraft_extra_paths, or follow {WALKTHROUGH}.")
        for service in sorted(set(self.list_optional_services()) & set(source["enabled_services"]) - set(source["services"])):
            if service not in settings["ignored_services"]:
                yield (f"{service} is enabled on {name}, but isn't running. Start it. "
                       "If the new server doesn't need it, disable it or add it to mailraft_ignored_services.")

        mail_paths = [directory["path"] for directory in source["storage"].get("directories", [])]
        for path in source["other_paths"]:
            if not is_within(path, [*PATHS, *mail_paths, *settings["extra_paths"], *settings["ignored_paths"]]):
                yield f"Add {path} to mailraft_extra_paths or mailraft_ignored_paths."
        for path in settings["extra_paths"]:
            if not path.startswith("/") or is_within(path, HOST_PATHS) or any(is_within(own, [path]) for own in HOST_PATHS + mail_paths):
                yield f"mailraft_extra_paths can't include {path}. Use absolute paths that don't hold mail, queues or a host's identity."

        if source["sqlite_files"] and "sqlite" not in settings["confirm"]:
            yield (f"SQLite databases are copied once and never replicated: {', '.join(source['sqlite_files'])}. "
                   "If you'll make every change on both servers, add sqlite to mailraft_confirm.")
        foreign = sorted(set(source["foreign_packages"]) & set(self.packages))
        if foreign and "repositories" not in settings["confirm"]:
            yield (f"These packages aren't from Debian's main archive: {', '.join(foreign)}. Remove any that you don't use. For the rest, "
                   f"set up the same apt sources on {self.target_name}, run 'apt update' there, and add repositories to mailraft_confirm.")

    def check_access(self):
        """Yields the ways in which the copied files would be open to someone else on the target."""
        source, owners = self.source, self.source["owners"]
        for number, path in owners["unnamed"].items():
            yield (f"The owner, group or ACL of {path} has the {number}, which has no name on {self.source_name} and may be someone "
                   f"else's on {self.target_name}. Change it with chown or setfacl, there and on any other file that has it.")

        people = self.target["accounts"].keys() - {"root", *list_service_accounts(self.target, source)}
        for name in sorted(people):
            if name in owners["users"] and source["accounts"][name]["is_service"]:
                yield f"{name} is a service account on {self.source_name}, but a user on {self.target_name}. Rename that user."
            groups = set(self.target["accounts"][name]["groups"])
            gained = groups - set(source["accounts"].get(name, {}).get("groups", []))
            if groups & ROOT_EQUIVALENT_GROUPS:  # an admin, such as a cloud image's, who can read everything anyway
                gained -= PRIVILEGED_GROUPS
            for group in sorted(gained & set(owners["groups"])):
                yield f"{name} is only in the group {group} on {self.target_name}, and would gain access to its files. Remove it there."

    def check(self):
        yield from check_hosts(self.hosts, self.settings)
        yield from self.check_network()
        for value in self.settings["confirm"]:
            if value not in MAILRAFT_FACTS + PLAYBOOK_FACTS:
                yield f"mailraft_confirm can't include {value}. To confirm it for one run, use -e mailraft_confirm_once={value}"

        # The remaining checks assume that we know which server is which.
        if problems := list(self.check_roles()):
            yield from problems
            return
        if not self.source["storage"]:
            yield f"Dovecot on {self.source_name} can't look up mailraft_test_user. Check it with 'doveadm user'."
        for check in (self.check_progress, self.check_replacement, self.check_floating_ip, self.check_certificate,
                      self.check_databases, self.check_redis):
            yield from check()
        if "files" in self.todo:
            yield from self.check_copy()
            yield from self.check_access()

    def needs_preflight(self):
        """Reports whether mailraft has yet to be set up on the source, and can be run there."""
        has_package = "mailraft" in self.source["packages"] or len(self.settings["package_files"]) == 1
        return self.source["stage"] == "new" and has_package and not list(self.check_roles())

    def list_shared_fqdns(self):
        """Returns the servers' own names that mail clients probably use, because both servers have a certificate for just that one."""
        other = self.source if "files" in self.todo else self.target
        pairs = (self.source, self.target, other), (self.target, self.source, self.source)
        return [host["fqdn"] for host, peer, holder in pairs
                if not self.names and host["fqdn"] in holder["certificate_names"] and peer["fqdn"] not in holder["certificate_names"]]

    def list_services(self):
        """Returns the services that must run on both servers. In a finished pair, either one may have lost some."""
        running = {**self.source["services"], **({} if self.todo else self.target["services"])}
        ignored = ["cron", "apache-htcacheclean", *self.settings["ignored_services"]]  # Debian starts the second without enabling it
        return [name for name, package in running.items() if package in self.packages and name not in ignored]

    def list_optional_services(self):
        """Returns the services that apt will enable on the target because the source has their packages."""
        return [name.replace("mariadb-server", "mariadb") for name in self.packages
                if OPTIONAL_SERVERS.fullmatch(name) and name in self.source["packages"]]

    def list_unused_services(self):
        """Returns the optional services that the target doesn't need."""
        return sorted(set(self.list_optional_services()) - set(self.list_services()))

    def list_notes(self):
        """Yields the limitations that don't stop the installation."""
        lineages, storage = ", ".join(self.source["certbot_lineages"]), self.source["storage"]
        if self.names and (dropped := self.list_dropped_names(self.source["certificate_names"])):
            yield (f"Apache sites whose certificates cover {', '.join(dropped)} keep those, and the copies won't be renewed. "
                   "Switch them to /etc/letsencrypt/mail on both servers before the old certificates expire or you delete them.")
        if self.names and self.source["has_sni"]:
            yield ("Dovecot's local_name blocks and Postfix's tls_server_sni_maps keep their certificates. The copies won't be renewed, "
                   "and mailraft won't warn you when they expire. Remove those settings on both servers if the new certificate covers "
                   "their names.")
        if self.names and lineages:
            yield (f"certbot on {self.source_name} may not renew {lineages}. "
                   "If 'certbot renew --dry-run' fails, fix them, or delete the unused ones.")
        elif lineages:
            fix = f"Follow {RECIPES}" if self.source["has_nginx_sites"] else "Set mailraft_certificate_names"
            yield f"The copy of your certificate on {self.target_name} won't be renewed, and will expire. {fix}."
        elif not self.names:
            yield "Both servers use a copy of your certificate. Whenever you renew it, install it on both."
        for name in self.settings["servers"]:
            host, peer = self.hosts[name], self.source if name == self.target_name else self.target
            if host["fqdn"] in self.list_shared_fqdns():
                yield (f"{host['fqdn']} is in your certificate, but is also the name of {name}. If mail clients use it, it has to lead to "
                       f"both servers, so it can't stay that. {RENAME} Then run the playbook again for the right DNS records.")
            if "unbound" in self.packages and peer["has_local_resolver"] and not host["has_local_resolver"]:
                yield (f"{name} doesn't use a local DNS resolver, so blocklists and DANE may not work there. Once Unbound is installed, "
                       "make 127.0.0.1 its permanent nameserver in /etc/resolv.conf, and restart Postfix and your spam filter.")
        is_taken = storage.get("uid") in self.target["uids"] or storage.get("gid") in self.target["gids"]
        if is_taken and self.todo and not self.target["todo"]:
            yield f"The UID or GID of {storage['owner']} is taken on {self.target_name}. That only works if Dovecot refers to them by name."
        if self.settings["replace"]:
            if not self.todo and not self.replaces_witness:
                yield f"{self.settings['replace']} was already in service, so this run didn't replace it. If an earlier one did, read on."
            yield "Remove the lost host's SSH key from the other hosts. Check that all three run the same version of mailraft."
            yield "Repeat any edits to wg0.conf, keepalived.conf or /etc/mailraft, such as compare-paths, on the new host."
        address, interface = parse_ipv4(self.settings["floating_ip"]), find_interface(self.source)
        if address and interface and address not in interface[1]:
            yield f"{address} is outside the servers' subnet, so it only works if your provider routes it to the server that has it."
        if self.source["sqlite_files"]:
            yield f"These aren't replicated, so make every change on both servers: {', '.join(self.source['sqlite_files'])}"
        if "redis-server" in self.source["services"] and not self.settings["replicate_redis"]:
            yield "Redis isn't copied or replicated, so each server has its own spam training."
        if "spamd" in self.source["services"]:
            yield "SpamAssassin's downloaded rules and its training aren't copied. Run sa-update and sa-learn on both servers."
        for name, account in list_service_accounts(self.source, self.source).items():
            if self.todo and (groups := sorted(PRIVILEGED_GROUPS.intersection(account["groups"]))):
                yield f"{name} isn't added to privileged groups on {self.target_name}. If it needs {', '.join(groups)}, add it yourself."


def pair_plan(hosts, settings):
    """Returns the problems, the hosts' roles, the remaining steps and what to copy."""
    pair = Pair(hosts, settings)
    confirmed = [value for value in settings["confirm"] if value in MAILRAFT_FACTS and not pair.replaces_witness]
    confirmed += filter(None, settings["confirm_once"].split(","))
    return {
        "problems": list(pair.check()),
        "notes": list(pair.list_notes()),
        "needs_preflight": pair.needs_preflight(),
        "shared_fqdns": pair.list_shared_fqdns(),
        "source": pair.source_name,
        "target": pair.target_name,
        "todo": pair.todo,
        "replaces_server": pair.replaces_server,
        "replaces_witness": pair.replaces_witness,
        "unjoined": [name for name in (pair.witness_name, pair.target_name) if hosts[name]["stage"] in UNJOINED],
        "newcomers": [name for name, host in hosts.items() if not host["cluster"]],
        "confirm_options": ["--confirm", ",".join(confirmed)] if confirmed else [],
        "interfaces": {name: (find_interface(host) or [""])[0] for name, host in hosts.items()},
        "public_addresses": {name: describe_public_address(host) for name, host in hosts.items()},
        "apache_sites": [path for path, names in pair.source["apache_certificates"].items()
                         if names and not pair.list_dropped_names(names)],
        "packages": pair.packages,
        "paths": list_copied_paths(settings["extra_paths"]),
        "services": pair.list_services(),
        "unused_services": pair.list_unused_services(),
    }


def add_preflight(plan, result):
    """Returns the plan with the result of running "mailraft host preflight"."""
    if result["rc"] in (126, 127):  # the shell couldn't run it
        return {**plan, "notes": [*plan["notes"], f"Couldn't check in advance what 'mailraft host init' would refuse: {result['stderr']}"]}
    if result["rc"]:
        advice = "If mailraft asks for --confirm above, add the value to mailraft_confirm, or use -e mailraft_confirm_once=VALUE."
        return {**plan, "problems": [*plan["problems"], *filter(None, result["stderr"].split("\n\n")), advice]}
    return plan


def list_status_failures(status, is_new):
    """Returns the problems in a server's "mailraft status" that must fail the run. Any others are only warnings.

    is_new says whether that server has yet to pass this check. status is empty if its member didn't respond.
    """
    if not status.get("servers"):
        return ["mailraft isn't responding, or has no report from either server. Run 'mailraft status'."]

    answers = [status["answers"][name] for name in ("accepted", "delivered", "readable")]
    failures = [answer["text"] for answer in answers if answer["value"] not in ("ok", "warn")]
    for server in status["servers"]:
        is_broken = any(server[part]["value"] == "no" for part in ("postfix", "proxy", "dovecot", "disk"))
        is_unverified = is_new and server["name"] == status["member"]["name"]
        if server.get("silent"):
            failures.append(f"{server['name']} isn't reporting its health.")
        elif is_broken or (is_unverified and server.get("findings")):
            failures += [f"{server['name']}: {problem}" for problem in server.get("problems", ["a service has failed"])]
        elif is_unverified and not server.get("self_test_passed"):
            failures.append(f"{server['name']} hasn't passed its self-test. Run 'journalctl -u mailraft-host' there.")

    copies = [copy.get("replication", {}) for database in status["databases"] for copy in database["copies"]]
    if any(copy.get("unseeded") and copy.get("failures") for copy in copies):
        failures.append("The initial sync has failed for some mailboxes. Run 'mailraft status'.")
    return failures


class FilterModule:
    def filters(self):
        filters = pair_plan, standalone_plan, add_preflight, list_copied_paths, list_account_commands, list_status_failures
        return {f.__name__: f for f in filters}
