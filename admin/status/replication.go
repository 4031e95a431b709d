package status

import (
	"fmt"
	"time"

	"mailraft/admin/api"
)

// judgeReplication reports a passive copy of a database that has stopped following the active copy, as a whole
// (it is stale) or for some mailboxes. The mailbox servers replicate the copies, and mailraft only learns how far
// they are. The further a copy is behind, the more mail must be sent again after a failover to it.
//
// A live copy is one that an administrator has declared complete whenever it is healthy.
// For any other copy, the replication reports the time up to which it is complete (DataThrough; 0 if it never has).
// The remedy for a stale copy depends on this:
//
//   - A live copy falls behind if a failover has activated a copy that is not live. Activate the live copy again.
//   - A copy with reports needs a repair of its replication.
//   - A copy without reports may need that too, or it was only never declared live.
func (j *judgement) judgeReplication(d *api.Database, c api.DatabaseCopy) {
	r := c.Replication
	if r == nil {
		return
	}

	show := advise("See how complete copy "+c.Name+" is", "mailraft database show", d.Name)
	repair := advise("Repair the replication. If mailraft synchronizes two Dovecot servers, read its log there",
		"journalctl -u mailraft-dovecot")

	isExplained := j.explainsReplication(d)
	if r.Failures > 0 && !isExplained {
		j.add(problem{
			key:      fmt.Sprintf("database %s: the replication to copy %s has failed", d.Name, c.Name),
			text:     fmt.Sprintf("database %s: copy %s: %s", d.Name, c.Name, r.DescribeFailures()+r.DescribeLoss(j.now)),
			headline: fmt.Sprintf("The replication of %s to copy %s has failed for some or all mailboxes.", d.Name, c.Name),
			remedies: []remedy{repair},
		})
	}

	if r.Unfilled {
		key := fmt.Sprintf("database %s: copy %s is new or was emptied, and is not filled yet", d.Name, c.Name)
		j.add(problem{
			key:      key,
			text:     fmt.Sprintf("%s; mailboxes left: %d", key, r.Waiting+r.Failures),
			headline: fmt.Sprintf("%s would not fail over to copy %s, because the replication has not filled it yet.", d.Name, c.Name),
			remedies: []remedy{advise("Wait for the first complete round, or read the log of the service", repair.Command)},
		})
	}

	isBehind := r.Behind.Std() > time.Minute
	isSlow := r.Waiting > 0 && (isBehind || r.NeedsRepair())
	if isSlow && !r.Unfilled && !isExplained {
		key := fmt.Sprintf("database %s: the replication to copy %s is slow", d.Name, c.Name)
		text := key
		if isBehind {
			text += ": " + r.Describe(j.now)
		}
		j.add(problem{
			key:      key,
			text:     fmt.Sprintf("%s; mailboxes that wait: %d%s", text, r.Waiting, r.DescribeLoss(j.now)),
			headline: fmt.Sprintf("The replication of %s to copy %s does not keep up.", d.Name, c.Name),
			remedies: []remedy{advise("If this lasts, check the load of both mailbox servers", show.Command)},
		})
	}

	if !r.Stale {
		return
	}

	state := r.Describe(j.now)
	key := fmt.Sprintf("database %s: copy %s is stale", d.Name, c.Name)
	p := problem{
		key:      key,
		text:     key + ": " + state,
		headline: fmt.Sprintf("Copy %s of %s does not follow the active copy: %s.", c.Name, d.Name, state),
	}

	failedOverToNonLive := d.Request != "" && !d.ActiveCopy().Live // each activation creates a resubmit request
	switch {
	case c.Live && failedOverToNonLive:
		p.text += fmt.Sprintf("; a live copy follows only other live copies, and the active copy %s is not one", d.Active)
		activate := advise("Activate copy "+c.Name+", and send it the mail that it lacks",
			"mailraft database activate", d.Name, "--copy", c.Name)
		p.remedies = append([]remedy{activate}, adviseLive(d, d.ActiveCopy())...)
	case !c.Live && c.DataThrough != 0: // declaring it live would hide the mail that it is known to lack
		p.remedies = []remedy{repair, show}
	case !c.Live:
		p.remedies = append([]remedy{repair, show}, adviseLive(d, c)...)
	}
	j.add(p)
}

// judgeDoubts reports mail that has vanished from a mailbox server, and that the replication keeps aside. Only an administrator
// can know whether it was lost or deleted.
func (j *judgement) judgeDoubts(d *api.Database) {
	if d.Doubts == nil {
		return
	}

	user := "USER"
	if len(d.Doubts.Named) > 0 {
		user = d.Doubts.Named[0].Mailbox
	}
	j.add(problem{
		key:      fmt.Sprintf("database %s: mail is kept aside", d.Name),
		text:     fmt.Sprintf("database %s: %s", d.Name, api.DescribeDoubts(d.Doubts)),
		headline: fmt.Sprintf("Mailboxes of %s may have lost mail. It is kept aside until you decide, and copying goes on.", d.Name),
		remedies: []remedy{
			advise("List this mail, on the host of the service mailraft-dovecot", "mailraft dovecot aside"),
			advise("If it was lost, restore it there", "mailraft dovecot recover", user),
			advise("If it was deleted on purpose, say there that the active server is right", "mailraft dovecot accept", user),
		},
	})
}

// adviseLive returns the advice to declare a copy live, or nothing if that could hide missing mail.
func adviseLive(d *api.Database, c api.DatabaseCopy) []remedy {
	if !d.MayBeLive() {
		return nil
	}
	return []remedy{advise("Only if the storage of copy "+c.Name+" is shared or replicated synchronously",
		"mailraft database copy set", d.Name, c.Name, "--replication", "live")}
}
