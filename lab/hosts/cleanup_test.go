//go:build e2e

// This file has the drills of TestDisastersOnDebian13 that keep all three hosts:
// restoring mail, and cleaning up after a flood, a full disk or a clone.

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"mailraft/admin/api"
)

// restoreManyMessages restores a deleted folder's messages from Expunged.
func (d *drills) restoreManyMessages() {
	d.typeCommand("host1", "doveadm mailbox create -u anna@example.org Old && "+
		"for n in 1 2 3; do echo Subject: filed $n | doveadm save -u anna@example.org -m Old; done")
	d.typeCommand("client", "curl -ksS --user anna@example.org:secret imaps://host1/ -X 'DELETE Old'")

	list, restore, _ := strings.Cut(strings.TrimPrefix(d.Section("Restore a deleted message")[0], "# on the active server\n"), "\n")
	out := d.typeCommand("host1", strings.Replace(list, "subject invoice", "all", 1))
	uids := regexp.MustCompile(`(?m)^uid: (\d+)$`).FindAllStringSubmatch(out, -1)
	if len(uids) != 3 {
		d.t.Fatalf("Expunged has %d messages, want 3", len(uids))
	}

	d.typeCommand("host1", d.quoted(d.Line("To restore many messages"), "doveadm mailbox create"))
	d.runBlock("host1", strings.NewReplacer("INBOX", "Restored", "uid 7", "uid "+uids[0][1]+":"+uids[2][1]).Replace(restore))
	d.awaitOnHost("host2", "test $(doveadm search -u anna@example.org mailbox Restored subject filed | wc -l) = 3")
}

// cleanUpFlood deletes one client's queued and delivered mail, which reached
// mailraft through the same Postfix as everyone else's.
func (d *drills) cleanUpFlood() {
	const flooder = "192.0.2.99"
	d.typeCommand("client", "ip address add "+flooder+"/24 dev hosts")
	send := func(from, subject string) {
		d.typeCommand("client", "swaks --silent 2 --server host1 --local-interface "+from+
			" --from you@example.net --to bert@example.org --header 'Subject: "+subject+"'")
	}

	send(flooder, "flood-delivered")
	send("192.0.2.1", "wanted-delivered")
	d.awaitCount("host1", "bert", "delivered", 2)
	d.typeCommand("host1", "mailraft queue suspend DB1")
	send(flooder, "flood-queued")
	send("192.0.2.1", "wanted-queued")
	d.awaitEmptyPostfix("host1")

	d.awaitOnHost("host1", "mailraft message track --recipient bert@example.org | grep -F "+flooder)
	cleanUp := d.runbooks.Block("safetynet purge --client")
	d.runBlock("host1", strings.NewReplacer("192.0.2.0/24", flooder, "NAME", "mailraft").Replace(cleanUp))
	d.typeCommand("client", "ip address delete "+flooder+"/24 dev hosts")
	d.typeCommand("host1", "mailraft queue resume DB1")
	d.awaitCount("host1", "bert", "wanted-queued", 1)

	// Only the wanted mail is left in the Safety Net.
	d.typeCommand("host1", "mailraft resubmit add --recipient bert@example.org --start 1d --allow-duplicates")
	d.awaitCount("host1", "bert", "wanted", 4)
	d.awaitDelivery()
	d.awaitCount("host1", "bert", "flood", 1)
}

// freeDiskSpace moves host2's member and journal to a small disk, and fills it
// twice.
func (d *drills) freeDiskSpace() {
	const journal = "/var/log/journal/$(cat /etc/machine-id)"
	d.typeCommand("host2", "systemctl stop mailraft && mount -t tmpfs -o size=2400M none /mnt && cp -a /var/lib/mailraft /mnt/ && "+
		"mount --bind /mnt/mailraft /var/lib/mailraft && mkdir -p /mnt/journal "+journal+" && mount --bind /mnt/journal "+journal+
		" && systemctl start mailraft")
	fill := func() {
		d.awaitHealthy()
		d.typeCommand("host2", "fallocate -l 400M /mnt/journal/system@0005f00000000000-0000000000000001.journal~")
		d.awaitStatus("a nearly full disk", func(st api.Status) bool {
			return strings.Contains(fmt.Sprint(st.Reasons), "host2: back pressure")
		})
	}

	fill()
	d.typeCommand("host2", d.quoted(d.runbooks.Line("When [disk space runs low]"), "journalctl"))
	fill()
	d.typeCommand("host2", "mount -o remount,size=3G /mnt")
	d.awaitHealthy()

	d.typeCommand("host2", "systemctl stop mailraft && umount --lazy /var/lib/mailraft "+journal+" && rm -r /var/lib/mailraft && "+
		"cp -a /mnt/mailraft /var/lib/ && umount --lazy /mnt && systemctl start mailraft")
}

// restoreFileBackup deletes all mail on both servers, and restores the active
// one from an archive that lacks the newest message.
func (d *drills) restoreFileBackup() {
	d.receive("host1", "before-the-backup")
	d.awaitInSync("b")
	started := time.Now().UTC().Format(time.RFC3339)
	d.typeCommand("host1", "tar -cf /root/backup.tar -C / var/vmail || test $? = 1") // 1: a file has changed
	d.receive("host1", "after-the-backup")
	d.awaitInSync("b")
	for _, host := range d.mailboxHosts() {
		d.typeCommand(host, "rm -r /var/vmail/*")
	}

	blocks := d.runbooks.Section("Restore a database from a backup")
	d.runBlock("host1", blocks[0])
	d.sendToInbox("host1", "during-the-restore")
	d.typeCommand("host1", "rm -rf /var/vmail/* && tar -xf /root/backup.tar -C /")

	withTime := strings.NewReplacer("2026-03-01T02:00:00Z", started)
	d.runBlock("host1", withTime.Replace(blocks[1]))
	out := d.typeCommand("host1", withTime.Replace(blocks[2]))
	request := regexp.MustCompile(`request (\d+)`).FindStringSubmatch(out)
	if request == nil {
		d.t.Fatal("the output doesn't mention a resubmit request")
	}
	d.runBlock("host1", strings.Replace(blocks[3], "show 8", "show "+request[1], 1))
	d.awaitEachOnce("host1", d.inbox)

	// Resume any mailboxes that the restore has suspended.
	retry(d.t, func() error {
		const resume = "mailraft dovecot quarantine | grep -o '^[a-z]*@example[.a-z]*' | xargs -rn1 mailraft dovecot recover"
		_, err := tryDebianHosts("", "run", "host1", "--", "sh", "-c", resume+"; mailraft check")
		return err
	})
	d.activate("host2")
	d.awaitEachOnce("host2", d.inbox)
	d.activate("host1")
}

// checkClone boots a clone of host1 offline, reads its Postfix queue and imports
// a message that only it has.
func (d *drills) checkClone() {
	const clone = "host4"
	d.typeCommand("host1", "echo Subject: queued-on-the-clone | sendmail cloned@example.net") // the relay is down
	d.awaitQueue("host1", 1, 0)
	d.typeCommand("host1", "mailraft database suspend-activation DB1") // cloning freezes the host
	debianHosts(d.t, "", "clone", "host1", clone)
	d.typeCommand("host1", "mailraft database resume-activation DB1 && postsuper -d ALL")
	debianHosts(d.t, "", "boot-offline", clone)

	check := d.runbooks.Line("To check the clone")
	d.awaitOnHost(clone, d.quoted(check, "postqueue")+" | grep cloned@example.net")
	id := d.runScript(clone, `postqueue -j 2>/dev/null | sed -E 's/.*"queue_id": "(\w+)".*/\1/' | head -1`)
	d.typeCommand(clone, strings.Replace(d.quoted(check, "postcat"), "ID", id, 1)+" | grep queued-on-the-clone")

	d.typeCommand(clone, "echo Subject: saved-on-the-clone | doveadm save -u anna@example.org")
	archive := d.runScript(clone, "tar -cC /var/vmail anna@example.org | base64")
	debianHosts(d.t, archive, "run", "host1", "--", "sh", "-c", "mkdir -p /srv/mbx3 && base64 -d | tar -xC /srv/mbx3")
	option := d.quoted(d.Line("**If the Maildir contains an `.INBOX` directory"), "-p") // see testdata/site.sh
	d.runBlock("host1", strings.Replace(d.Block("maildir:/srv/mbx3"), "maildir:", option+" maildir:", 1))
	d.awaitCount("host1", "anna", "saved-on-the-clone", 1)

	debianHosts(d.t, "", "wipe", clone)
	debianHosts(d.t, "", "start", clone)
}
