"""Tests the decisions in plugins/filter/plan.py. Run with: make lint-ansible"""

import pathlib
import sys
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "plugins/filter"))

from plan import add_preflight, list_account_commands, list_status_failures, pair_plan, standalone_plan  # noqa: E402

NAMES = ["mbx1", "mbx2", "witness"]
TUNNEL = {name: f"10.25.0.{n}" for n, name in enumerate(NAMES, 11)}
NO_MARIADB = {"is_accessible": False, "databases": [], "bind_address": "", "primaries": [], "replicated": [], "unreplicated": []}
MARIADB = dict(NO_MARIADB, is_accessible=True, databases=["mail"], bind_address="127.0.0.1")

LIVE = {"signs_of_use": ["/etc/dovecot"], "packages": ["postfix", "dovecot-lmtpd", "dovecot-sieve"], "storage": {"owner": "vmail"},
        "services": {"postfix": "postfix"}, "has_imaps": True}


def members(*down):
    return [{"name": name, "address": TUNNEL[name], "is_witness": name == "witness", "is_down": name in down} for name in NAMES]


def connected(name, *down):
    return dict(LIVE, stage="connected", cluster="c1", configured_tunnel=TUNNEL[name], members=members(*down))


WITNESS = {"stage": "witness", "cluster": "c1", "configured_tunnel": TUNNEL["witness"]}
CERTIFICATE = {"certificate_names": ["mail.example.org"], "certificate_email": "a@example.org"}
FINISHED = {"mbx1": connected("mbx1"), "mbx2": connected("mbx2"), "witness": WITNESS}
LOST_MBX1 = {"mbx1": {}, "mbx2": connected("mbx2", "mbx1"), "witness": WITNESS}


def owners(users=(), groups=(), unnamed=()):
    return {"users": users, "groups": groups, "unnamed": dict(unnamed)}


def service(*groups):
    return {"is_service": True, "home": "/nonexistent", "group": groups[0], "groups": groups}


def person(*groups):
    return dict(service(*groups), is_service=False)


def survey(changes):
    """Returns three fresh hosts, with the given changes."""
    lists = ["packages", "members", "signs_of_use", "foreign_files", "system_users", "sqlite_files", "bound_settings",
             "other_paths", "missing_paths", "foreign_packages", "redis_settings", "listeners", "uids", "gids", "requested_names",
             "certificate_names", "certbot_lineages", "enabled_services", "groups"]
    return {name: {
        **dict.fromkeys(lists, []), "address": f"192.0.2.{n}", "interfaces": [{"name": "eth0", "address": f"192.0.2.{n}/24"}],
        "machine_id": "id-" + name, "hostname": name, "fqdn": name + ".example.org", "release": "13", "stage": "new", "cluster": "",
        "todo": {}, "configured_tunnel": "", "services": {}, "storage": {}, "has_chain_files": False, "has_imaps": False,
        "configured_address": "", "floating_ip": "", "has_firewall": False, "has_nginx_sites": False, "apache_certificates": {},
        "accounts": {}, "owners": owners(), "has_local_resolver": False,
        "has_sni": False, "is_floating_ip_taken": False, "mariadb": NO_MARIADB, "is_redis_replicated": False, **changes.get(name, {}),
    } for n, name in enumerate(NAMES, 11)}


def plan(hosts, **changes):
    lists = ["databases", "unreplicated_tables", "extra_packages", "extra_paths", "ignored_services", "ignored_databases",
             "ignored_paths", "confirm"]
    return pair_plan(survey({"mbx1": LIVE, **hosts}), {
        **dict.fromkeys(lists, []), "servers": NAMES[:2], "witness": "witness", "tunnel": TUNNEL, "package": "*.deb",
        "package_files": ["a.deb"], "replicate_redis": False, "floating_ip": "", "certificate_names": [], "certificate_email": "",
        "confirm_once": "", "replace": "", **changes,
    })


def source(**changes):
    return {"mbx1": dict(LIVE, **changes)}


def pending(*steps, **changes):
    return {"signs_of_use": ["/etc/dovecot"], "todo": dict.fromkeys(steps, "id-mbx1"), **changes}


class PlanTest(unittest.TestCase):
    def test_only_services_that_the_source_does_not_use_are_disabled(self):
        hosts = source(packages=[*LIVE["packages"], "apache2", "rspamd"], enabled_services=["rspamd"])
        self.assertIn("rspamd is enabled on mbx1, but isn't running", " ".join(plan(hosts)["problems"]))

        result = plan(hosts, ignored_services=["rspamd"], extra_packages=["fail2ban"])
        self.assertEqual((result["problems"], result["unused_services"]), ([], ["apache2", "rspamd"]))

    def test_direction_and_steps(self):
        for hosts, settings, want in [
            ({}, {}, ("mbx1", ["files", "join"])),
            ({"mbx1": {}, "mbx2": LIVE}, {}, ("mbx2", ["files", "join"])),
            (source(mariadb=MARIADB), {"databases": ["mail"]}, ("mbx1", ["files", "mariadb", "join"])),
            (source(mariadb=MARIADB), {"ignored_databases": ["mail"]}, ("mbx1", ["files", "join"])),
            ({"mbx2": pending("files", "redis", "join")}, {}, ("mbx1", ["files", "join"])),
            ({"mbx2": pending("join", services={"dovecot": "dovecot-core"})}, {}, ("mbx1", ["join"])),
            (FINISHED, {}, ("mbx1", [])),
            (FINISHED, {"replace": "mbx2"}, ("mbx1", [])),
            (LOST_MBX1, {"replace": "mbx1"}, ("mbx2", ["files", "join"])),
        ]:
            with self.subTest(hosts=hosts, settings=settings):
                got = plan(hosts, **settings)
                self.assertEqual((got["problems"], got["source"], got["todo"]), ([], *want))

    def test_refusals(self):
        for want, hosts, settings in [
            ("Neither server", {"mbx1": {}}, {}),
            ("Neither server", {"mbx1": {}, "mbx2": pending("join")}, {}),
            ("Both servers may hold data", {"mbx2": LIVE}, {}),
            ("Both servers may hold data", dict(FINISHED, mbx2=LIVE), {"replace": "mbx2"}),
            ("from a different server", {"mbx2": pending("join"), **source(machine_id="other")}, {}),
            ("put into service", {"mbx2": pending("files", services={"dovecot": "dovecot-core"})}, {}),
            ("its own machine ID", {"mbx2": {"machine_id": "id-mbx1"}}, {}),
            ("different clusters", dict(FINISHED, witness=dict(WITNESS, cluster="c2")), {}),
            ("mbx1 has no member", {"witness": WITNESS}, {}),
            ("wasn't built by the playbook", dict(FINISHED, mbx1=dict(connected("mbx1"), configured_tunnel="")), {}),
            ("-e mailraft_replace=mbx1", LOST_MBX1, {}),
            ("-e mailraft_replace=mbx1", LOST_MBX1, {"replace": "mbx2"}),
            ("still running", dict(LOST_MBX1, mbx2=connected("mbx2")), {"replace": "mbx1"}),
            ("still running", dict(FINISHED, witness={}), {"replace": "witness"}),
            ("hostname and tunnel address", dict(LOST_MBX1, mbx1={"hostname": "mbx3"}), {"replace": "mbx1"}),
            ("Two hosts are missing", dict(LOST_MBX1, witness={}), {"replace": "mbx1"}),
            ("can't include last-copy", {}, {"confirm": ["last-copy"]}),
            ("Set its mailraft_address", {"witness": {"address": "witness.example.org"}}, {}),
            ("already uses 192.0.2.0/24", {}, {"tunnel": {name: f"192.0.2.{n}" for n, name in enumerate(NAMES, 1)}}),
            ("spare IPv4 address", {}, {"floating_ip": "192.0.2.12"}),
            ("hostname of its own", {}, dict(CERTIFICATE, certificate_names=["mbx1.example.org"])),
            ("also cover imap.example.org.", source(certificate_names=["imap.example.org", "mbx1.example.org"]), CERTIFICATE),
            ("Another machine answers", source(is_floating_ip_taken=True), {"floating_ip": "192.0.2.1"}),
            ("your nginx sites", source(has_nginx_sites=True), CERTIFICATE),
            ("inet_interfaces=all", source(bound_settings=["inet_interfaces"]), {}),
            ("has a firewall", source(has_firewall=True), {}),
            ("because exim4 accepts", {"mbx2": {"listeners": ["exim4", "sshd"]}}, {}),
            ("must be 192.0.2.10", dict(LOST_MBX1, mbx2=dict(LOST_MBX1["mbx2"], floating_ip="192.0.2.10")), {"replace": "mbx1"}),
            ("can't include /var/spool", {}, {"extra_paths": ["/var/spool"]}),
            ("install /opt/x on mbx2 yourself", {"mbx2": pending("join", missing_paths=["/opt/x"])}, {"extra_paths": ["/opt/x"]}),
            ("didn't finish on mbx2", {"mbx1": {}, "mbx2": dict(connected("mbx2"), todo={"join": "id-mbx1"})}, {}),
            ("Add the database mail", source(mariadb=MARIADB), {}),
            ("without a password", {}, {"databases": ["mail"]}),
            ("already replicates", source(mariadb=dict(MARIADB, primaries=["192.0.2.99"])), {"databases": ["mail"]}),
            ("must be [] and []", dict(FINISHED, mbx1=dict(connected("mbx1"), mariadb=MARIADB)), {"databases": ["mail"]}),
            ("mailraft_replicate_redis must be false", FINISHED, {"replicate_redis": True}),
            ("apt install dovecot-sieve", source(packages=["postfix", "dovecot-lmtpd"]), {}),
            ("system accounts", source(system_users=["anna"]), {}),
            ("runs postgrey", source(services={"postgrey": "postgrey"}), {}),
            ("Add /var/www/html2", source(other_paths=["/var/www/html2"]), {"extra_paths": ["/var/www/html"]}),
            ("/etc/postfix/x has the UID 1234", source(owners=owners(unnamed={"UID 1234": "/etc/postfix/x"})), {}),
            ("but a user on mbx2", {**source(owners=owners(["sam"]), accounts={"sam": service("sam")}),
                                    "mbx2": {"accounts": {"sam": person("sam")}}}, {}),
            ("sam is only in the group keys", {**source(owners=owners(groups=["keys"])),
                                               "mbx2": {"accounts": {"sam": person("sam", "keys")}}}, {}),
            ("main archive: postfix", source(foreign_packages=["postfix", "htop"]), {}),
        ]:
            with self.subTest(want):
                self.assertIn(want, "\n".join(plan(hosts, **settings)["problems"]))

    def test_services(self):
        got = plan(source(packages=LIVE["packages"] + ["apache2", "nginx"], services={"nginx": "nginx"}))
        self.assertEqual((got["services"], got["unused_services"]), (["nginx"], ["apache2"]))
        got = plan(dict(FINISHED, mbx1=dict(connected("mbx1"), services={})))
        self.assertEqual(got["services"], ["postfix"])

    def test_dropped_names(self):
        names = ["mail.example.org", "old.example.org"]
        hosts = source(certificate_names=names, apache_certificates={"a": names, "b": names[:1]})
        got = plan(hosts, confirm=["dropped-names"], **CERTIFICATE)
        self.assertEqual((got["problems"], got["apache_sites"]), ([], ["b"]))
        self.assertIn("cover old.example.org keep those", got["notes"][0])

    def test_sni(self):
        got = plan(source(certificate_names=["mail.example.org"], has_sni=True), **CERTIFICATE)
        self.assertEqual(got["problems"], [])
        self.assertIn("local_name", got["notes"][0])

    def test_certificate_advice_for_nginx_is_consistent(self):
        hosts = source(has_nginx_sites=True, certbot_lineages=["mail"], fqdn="mail.example.org", certificate_names=["imap.example.org"])
        self.assertEqual(len(plan(hosts, **CERTIFICATE)["problems"]), 1)
        self.assertNotIn("mailraft_certificate_names", " ".join(plan(hosts)["notes"]))
        self.assertIn("mailraft_certificate_names", " ".join(plan(source(certbot_lineages=["mail"]))["notes"]))

    def test_server_with_the_clients_hostname(self):
        def pair(first, second):
            return dict(FINISHED, mbx1=dict(connected("mbx1"), certificate_names=first),
                        mbx2=dict(connected("mbx2"), certificate_names=second))

        one, two = ["mbx1.example.org"], ["mbx2.example.org"]
        for hosts, want in [
            (source(certificate_names=[*one, "imap.example.org"]), one),
            (source(certificate_names=["mail.example.org"]), []),
            (source(certificate_names=one + two), []),
            (pair(two, two), two),
            (pair(one, two), []),
        ]:
            with self.subTest(hosts=hosts):
                got = plan(hosts)
                self.assertEqual(got["shared_fqdns"], want)
                self.assertEqual("is also the name of" in " ".join(got["notes"]), bool(want))

    def test_preflight(self):
        self.assertEqual([plan(hosts)["needs_preflight"] for hosts in ({}, FINISHED, {"mbx2": LIVE})], [True, False, False])
        self.assertEqual(add_preflight(plan({}), {"rc": 0, "stderr": ""}), plan({}))
        self.assertIn("1. userdb", add_preflight(plan({}), {"rc": 78, "stderr": "failed:\n\n1. userdb"})["problems"])

        got = add_preflight(plan({}), {"rc": 126, "stderr": "Permission denied"})
        self.assertEqual(got["problems"], [])
        self.assertIn("Couldn't check", got["notes"][-1])

    def test_confirmations(self):
        got = plan({}, confirm=["public", "sqlite"], confirm_once="send-stale")
        self.assertEqual(got["confirm_options"], ["--confirm", "public,send-stale"])

    def test_common_filters_need_no_settings(self):
        services = {name: name for name in ("opendkim", "opendmarc", "spamd", "spamass-milter", "nginx")}
        packages = [*LIVE["packages"], *services, "spamassassin", "spamc", "postfixadmin", "postfix-policyd-spf-python"]
        got = plan(source(packages=packages, services=services, other_paths=["/etc/opendkim/keys"]))
        self.assertEqual((got["problems"], got["packages"], got["services"]), ([], packages, list(services)))

    def test_accounts(self):
        useradd = "useradd --system --shell /usr/sbin/nologin --home-dir /nonexistent --gid "
        for name, rights, old, new, want in [
            ("membership", owners(), {"a": service("a", "milter", "absent")}, {"a": service("a")}, ["gpasswd --add a milter"]),
            ("other primary group", owners(), {"a": service("milter")}, {"a": service("a")}, ["gpasswd --add a milter"]),
            ("mail owner", owners(), {"vmail": person("a", "milter")}, {"vmail": person("a")}, ["gpasswd --add vmail milter"]),
            ("privileged group", owners(), {"a": service("a", "sudo")}, {"a": service("a")}, []),
            ("person", owners(), {"a": person("a", "milter")}, {"a": person("a")}, []),
            ("person on the target", owners(), {"a": service("a", "milter")}, {"a": person("a")}, []),
            ("only on the source", owners(), {"a": service("a", "milter")}, {}, []),
            ("revoked", owners(groups=["milter"]), {"a": service("a")}, {"a": service("a", "milter", "sudo")},
             ["gpasswd --delete a milter"]),
            ("revoked primary group", owners(groups=["milter"]), {"a": service("a")}, {"a": service("milter")},
             ["usermod --gid a a", "gpasswd --add a a"]),
            ("missing owners", owners(["b"], ["keys"]), {"b": service("b", "keys")}, {},
             ["groupadd --system b", "groupadd --system keys", useradd + "b b", "gpasswd --add b keys"]),
            ("privileged owner", owners(["b"]), {"b": person("sudo", "milter")}, {},
             ["groupadd --system --force mailraft-none", useradd + "mailraft-none b"]),
        ]:
            with self.subTest(name):
                got = list_account_commands(dict(LIVE, owners=rights, accounts=old), {"accounts": new, "groups": ["a", "milter", "sudo"]})
                self.assertEqual(list(map(" ".join, got)), want)

    def test_privileged_groups_are_noted(self):
        got = plan(source(accounts={"www-data": service("www-data", "shadow")}))
        self.assertEqual(got["problems"], [])
        self.assertIn("www-data isn't added to privileged groups on mbx2. If it needs shadow,", got["notes"][-1])

    def test_only_admins_may_gain_privileged_groups(self):
        for groups, want in (["adm"], 1), (["staff", "systemd-journal"], 2), (["adm", "staff", "sudo"], 0), (["video"], 0):
            with self.subTest(groups):
                got = plan({**source(owners=owners(groups=["adm", "root", "staff", "systemd-journal"])),
                            "mbx2": {"accounts": {"admin": person("admin", *groups)}}})
                self.assertEqual(["would gain access" in problem for problem in got["problems"]], [True] * want)

    def test_status_failures(self):
        def status(old=(), new=(), replication=(), **answers):
            parts = dict.fromkeys(["postfix", "proxy", "dovecot", "disk"], {"value": "ok"})
            return {
                "member": {"name": "new"}, "reasons": ["an unrelated warning"],
                "answers": {name: {"value": answers.get(name, "ok"), "text": name} for name in ("accepted", "delivered", "readable")},
                "servers": [{"name": "old", **parts, **dict(old)}, {"name": "new", "self_test_passed": True, **parts, **dict(new)}],
                "databases": [{"copies": [{}, {"replication": dict(replication)}]}],
            }

        finding = {"findings": [{"kind": "any"}], "problems": ["a fault"]}
        for given, is_new, want in [
            (status(), True, ""),
            (status(old=finding, delivered="warn", replication={"unseeded": True}), True, ""),
            (status(new=finding), False, ""),
            (status(new=finding, replication={"unseeded": True}), True, "new: a fault"),
            (status(old=dict(finding, postfix={"value": "no"})), False, "old: a fault"),
            (status(new={"silent": True}), True, "new isn't reporting"),
            (status(new={"self_test_passed": False}), True, "new hasn't passed its self-test"),
            (status(new={"self_test_passed": False}), False, ""),
            (status(accepted="no"), False, "accepted"),
            (status(delivered="no"), False, "delivered"),
            (status(readable="none"), False, "readable"),
            (status(replication={"unseeded": True, "failures": 2}), False, "initial sync has failed"),
            ({}, False, "isn't responding"),
        ]:
            with self.subTest(given=given, is_new=is_new):
                got = list_status_failures(given, is_new)
                self.assertEqual(len(got), 1 if want else 0, got)
                self.assertIn(want, "".join(got))

    def test_standalone_joins_an_existing_member(self):
        settings = {"package": "*.deb", "package_files": ["a.deb"], "witnesses": ["mbx1"]}
        self.assertEqual(standalone_plan(survey({}), settings)["seed"], "mbx2")
        self.assertEqual(standalone_plan(survey({"witness": {"stage": "member", "cluster": "c1"}}), settings)["seed"], "witness")
