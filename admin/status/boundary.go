package status

import (
	"fmt"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file finds the problems of the boundary (the cluster) as a whole, which belong to no single member or queue: mail that is
// lost, replication that is switched off, certificates that expire, and imports that have failed.
//
// Each problem has a line for the list of reasons, and commands that help. It can also make the answer to a question of the
// status worse, such as "Is mail delivered?" (see problem in judge.go).

const (
	// caWarnTime is how long before the end of the CA the status warns. Certificates that are issued later expire with the CA.
	caWarnTime = 365 * 24 * time.Hour
	// rotationMax is how long one step of the replacement of the CA may take.
	rotationMax = time.Hour
	// importRefusalMax is how long a refused import is reported. Most imports are repeated every day or week.
	importRefusalMax = 8 * 24 * time.Hour
)

// clientLife is how long the certificate of a client is valid. A test compares it with pki.ClientLife.
const clientLife = 365 * 24 * time.Hour

// judgeBoundary reports the problems of the boundary as a whole.
func (j *judgement) judgeBoundary() {
	j.judgeDataLoss()
	j.judgeRedundancy()
	j.judgeCA()
}

// judgeDataLoss reports what remains to do after a restore from a backup, or after the loss of disks.
func (j *judgement) judgeDataLoss() {
	b := &j.Boundary

	// A backup has messages that were delivered after it was made. So a restored boundary waits until an administrator has
	// looked at its queues.
	if b.Restored.Suspended() {
		text := "The cluster was restored from a backup. Delivery is suspended until you resume all queues."
		j.add(problem{
			critical: true,
			text: fmt.Sprintf(
				"restored from the backup taken at %s: delivery, activation and expiry are suspended until you resume all queues",
				b.Restored.BackupTime),
			headline: text,
			delivery: answerNo(unknownSince, text),
			remedies: []remedy{advise("Resume delivery", resumeAll)},
		})
	}

	// A rollback means that the members were started from older disk images. The warning stays until it is confirmed.
	if r := b.Rollback; r != nil && r.Confirmed == 0 {
		j.warnWithKey("accepted mail may be missing",
			fmt.Sprintf("mail accepted between %s and %s may be missing because a majority of the members restarted from outdated disks",
				r.From, r.Until),
			advise("If you have a newer disk, salvage its mail", "mailraft salvage DIR"),
			advise("Otherwise, dismiss this warning", "mailraft boundary confirm-loss"))
	}

	if b.Lost > 0 {
		text := "no member has the content of " + english.Plural(b.Lost, "message", "")
		j.add(problem{
			key:      "message content has been lost",
			text:     text,
			headline: sentence(text + " because the disks that stored it were lost or corrupted"),
			remedies: []remedy{salvageContent, listMessages(api.StateLost)},
		})
	}
}

// judgeRedundancy reports that an administrator has switched off the replication of new mail.
func (j *judgement) judgeRedundancy() {
	if !j.Boundary.Protected {
		text := "New mail is not being replicated because shadow-redundancy-enabled is false."
		j.add(problem{
			text:       "UNPROTECTED: shadow-redundancy-enabled is false",
			headline:   text,
			protection: answerNo(unknownSince, text),
			remedies:   []remedy{advise("Re-enable shadow redundancy", "mailraft config set shadow-redundancy-enabled=true")},
		})
	}
}

// judgeCA reports what needs attention in the certificate authority (CA) of the boundary, and in the certificates that it has
// issued to clients. A rotation replaces the CA in several steps, during which the old CA is still trusted.
func (j *judgement) judgeCA() {
	b := &j.Boundary
	isRotating := b.CARotationSince != 0
	replaceCA := advise("Rotate the CA", "mailraft boundary ca rotate")
	showRotation := advise("See what the rotation is waiting for", "mailraft boundary ca show")

	// The thief of a member has the key of the CA, so the removal of that member is not enough.
	if b.StolenMember != "" {
		next := replaceCA
		if isRotating {
			next = showRotation
		}
		j.warn(fmt.Sprintf("whoever stole %s can issue certificates until the CA is rotated", b.StolenMember), next)
	}

	if b.CAExpires != 0 && b.CAExpires.Sub(j.now) < caWarnTime {
		j.warn(fmt.Sprintf("the cluster CA and all certificates expire at %s", b.CAExpires), replaceCA)
	}

	for _, p := range j.peers {
		j.judgeClientCertificate(p)
	}

	if isRotating && j.now.Sub(b.CARotationSince) > rotationMax {
		j.warn("CA rotation has not finished; the old CA is still trusted", showRotation)
	}
}

// judgeClientCertificate reports that the certificate of a client of the API expires soon. Mailbox servers are such clients,
// too. A client renews its certificate long before the end, unless the client is not used. Once the certificate has expired,
// the client cannot connect, so only the status can tell.
func (j *judgement) judgeClientCertificate(p tables.Peer) {
	subject := "client " + p.Name
	renew := advise("Renew it by connecting once from the client's host", "mailraft --addr HOST:PORT --identity DIR status")
	if p.Role == tables.RoleMailbox {
		subject = "mailbox server " + p.Name
		renew = advise("See why its service is not reporting", "journalctl -u mailraft-host")
	}

	// The client got its present certificate when it joined, or when it last renewed it.
	end := max(p.Joined, p.Renewed).Add(clientLife)
	remove := mail.ShellCommand("mailraft boundary client remove", p.Name)
	if j.now > end {
		j.warn(subject+": certificate has expired", advise("Remove it, then re-enroll it if you still need it", remove))
	} else if end.Sub(j.now) < certWarnTime {
		j.warn(subject+": certificate expires at "+end.String(), renew, advise("Or remove it", remove))
	}
}

// judgeImports reports imports of addresses that were refused because they need the consent of an administrator. A timer
// usually runs them, so no person has seen the error. Until the import is repeated, its new addresses are missing.
func (j *judgement) judgeImports() {
	for _, r := range j.RefusedImports {
		if j.now.Sub(r.At) < importRefusalMax {
			key := "import of " + r.Source + " was rejected"
			j.warnWithKey(key, fmt.Sprintf("%s at %s: %s; if the file is correct, import it with --force", key, r.At, r.Text))
		}
	}
}
