package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// When the disk of a member fills up, the member does not refuse all mail at once. It first defers the SMTP clients whose stored
// mail takes the most space, so that one flood cannot stop the mail of everyone else (see mail.Space). This file tells the
// administrator whose mail is deferred, and how to make room.

// spaceOf returns the disk space that a member has reported. The limits of back pressure are amounts of free space, so High is the
// smaller one: below Medium space is short, and below High the member accepts no mail.
func spaceOf(m *api.MemberStatus) mail.Space {
	for _, r := range m.Pressure.Resources {
		if r.Name == api.ResourceDisk && !r.Unknown {
			return mail.Space{Free: r.Value, Min: r.High, Medium: r.Medium}
		}
	}
	return mail.Space{Free: api.DiskUnknown}
}

// findLargestClients returns the SMTP clients with the size of their stored mail, the largest first. The list may be long, so the
// function returns nil unless a member is short of space.
func findLargestClients(v *tables.View, reports api.Reports) []tables.Stored {
	for _, report := range reports.ByMember {
		if spaceOf(&report.MemberStatus).IsShort() {
			return v.LargestClients()
		}
	}
	return nil
}

// judgeSpace reports that a member defers the mail of the largest clients. judgePressure reports if it defers all mail.
func (j *judgement) judgeSpace(m *api.MemberStatus, host string) {
	space := spaceOf(m)
	isAccepted := func(s tables.Stored) bool { return !space.Defers(s.Client, s.Bytes) }
	deferred := slices.DeleteFunc(slices.Clone(j.largestClients), isAccepted)
	if len(deferred) == 0 || m.Pressure.Level == api.PressureHigh {
		return
	}

	// If space is even shorter, the member also defers an unknown client that has stored nothing yet.
	const nothingStored = 0
	who := "the largest senders"
	defersNewStrangers := space.Defers(mail.Client{Kind: mail.StrangerClient}, nothingStored)
	if defersNewStrangers {
		who = "all senders except your users and listed networks"
	}

	key := m.Name + ": disk space is low, so mail from " + who + " is being deferred"
	headline := fmt.Sprintf("Disk space on %s is low, so mail from %s is being deferred.", m.Name, who)
	j.add(problem{
		key:        key,
		text:       key + ": " + describeClients(deferred),
		headline:   headline,
		acceptance: answerDegraded(unknownSince, headline),
		remedies:   j.freeDisk(host),
	})
}

// describeClients lists the first clients with the size of their mail.
func describeClients(clients []tables.Stored) string {
	const shown = 3
	var names []string
	for _, s := range clients[:min(len(clients), shown)] {
		names = append(names, fmt.Sprintf("%s (%s)", s.Client.Name, humanize.IBytes(uint64(s.Bytes))))
	}
	return strings.Join(names, ", ")
}

// freeWitness returns the remedies for a witness whose disk is full. A witness stores mail only while another member is down, but
// then keeps that mail for the whole hold time. A shorter hold time would make room. It is not suggested, because all other
// members would delete their delivered mail too, which a failover may need.
func (j *judgement) freeWitness(witness *api.MemberInfo) []remedy {
	remedies := []remedy{advise("Expand the witness's disk, or delete unrelated files", showDisks).on(hostOf(witness))}

	// The witness may have the only copy of some mail. So suggest erasing its disk only if all other members lack nothing.
	mayLackMail := func(m api.MemberInfo) bool { return m.ID != witness.ID && !j.reports[m.ID].HasAllMail() }
	if !slices.ContainsFunc(j.Members, mayLackMail) {
		return append(remedies, replaceMember("Or rejoin it with an empty disk, since the other members have its mail", witness.Name))
	}

	// If too few disks have room, all new mail is refused. The administrator may prefer the risk of a single disk.
	tooFewDisks := countStoring(j.Members) < j.Boundary.Holders
	if j.RequiresShadow() && tooFewDisks {
		remedies = append(remedies,
			advise("Or accept mail on a single disk until all members are back",
				"mailraft config set reject-message-on-shadow-failure=false").
				withEffect("That mail will be lost if the disk fails. Revert this setting afterward."))
	}
	return remedies
}

// showDisks also shows the inodes, because a disk without free inodes counts as full.
const showDisks = "df -h --output=target,size,avail,iavail"

// freeDisk returns the remedies for a full disk.
func (j *judgement) freeDisk(host string) []remedy {
	remedies := []remedy{advise("Check disk usage and delete unrelated files", showDisks).
		on(host).withEffect("Mail will be accepted again within seconds.")}

	if len(j.largestClients) > 0 {
		largest := j.largestClients[0].Client.Name
		remedies = append(remedies,
			advise("Or purge the largest sender's delivered mail", "mailraft safetynet purge --client", largest).
				withEffect("Shows how much space would be freed and asks for confirmation. The largest senders are "+
					describeClients(j.largestClients)+"."))
	}

	var retained []api.OutageRetention
	if j.Status != nil { // Members judges each member without a status
		retained = j.SafetyNet.Retained
	}
	for _, kept := range retained {
		remedies = append(remedies,
			advise("Or purge the mail retained for an outage of "+kept.Database, "mailraft safetynet purge --retained", kept.Database).
				withEffect("Requires confirmation, because a restore may need this mail. A shorter hold time alone doesn't release it."))
	}

	return append(remedies, advise("Or shorten the hold time for all delivered mail",
		"mailraft config set safety-net-hold-time=1d").
		withEffect("Deletes older mail, usually within a minute. That mail can no longer be resubmitted."))
}
