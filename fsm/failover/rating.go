package failover

import (
	"slices"
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Users should move to a passive copy only if that helps them. This file rates such a copy, and everything that moves users,
// or predicts a move, asks for that rating:
//
//	          handover, failback   failover after a shutdown   failover after a crash   administrator's switch
//	Ready     yes                  yes                         yes                      yes
//	Impaired  no                   after rebootTime            yes                      with warnings
//	Unusable  no                   no                          no                       only if the copy is named
//
// Suspensions are no part of the rating, because they are orders and say nothing about a server.

// Grade says how well a passive copy could replace the active one. A higher grade is worse.
type Grade int

// The grades of a passive copy.
const (
	Ready    Grade = iota // users would lose nothing by a move
	Impaired              // users would lack something, but are better off there than on a dead server
	Unusable              // it is down, or may lack old mail that the Safety Net cannot send again
)

// Fault is a reason for a rating.
type Fault struct {
	Grade   Grade
	HitsAll bool   // it concerns every user, so that a failover does not count as working
	format  string // a sentence, in which SERVER stands for the name of the server
}

// Describe returns a sentence about the fault. It names no user.
func (f Fault) Describe(server string) string { return strings.ReplaceAll(f.format, "SERVER", server) }

// NameServer returns what such a sentence calls the server of a copy if no better name is known.
func NameServer(copy string) string { return "copy " + copy }

// Rating has the faults of a passive copy, with the worst first. It is empty for a flawless copy.
type Rating []Fault

// Grade returns the grade of the worst fault.
func (r Rating) Grade() Grade {
	if len(r) == 0 {
		return Ready
	}
	return r[0].Grade
}

// Describe returns a sentence about the worst fault, or "" if there is none.
func (r Rating) Describe(server string) string {
	if len(r) == 0 {
		return ""
	}
	return r[0].Describe(server)
}

// Standby is what the state knows about a passive copy and its server. The zero value is a flawless copy.
type Standby struct {
	IsShutDown bool // its server has announced a shutdown, and has not booted since
	IsDead     bool // the members have not found it healthy
	IsUnseeded bool
	MayBeEmpty bool
	IsReverted bool // its server came back with an older disk and hasn't been resynchronized

	IsSilent bool                // its server has stopped reporting, so Report is empty
	Report   tables.ServerReport // the last report of its server

	HasFailedMailboxes bool // single mailboxes, or the replication as a whole
	IsBehind           bool // mailboxes wait to be copied, or the replication has stopped reporting
	Differs            bool // the servers have different settings or users
	IsUncompared       bool
}

// Rate returns the faults of a passive copy. Within a grade, a cause comes before its consequences.
func Rate(s Standby) (r Rating) {
	var level Fault
	add := func(applies bool, format string) {
		if applies {
			r = append(r, Fault{Grade: level.Grade, HitsAll: level.HitsAll, format: format})
		}
	}
	has := s.Report.Has

	level = Fault{Grade: Unusable, HitsAll: true}
	add(s.IsShutDown, "SERVER has shut down.")
	add(s.IsDead, "SERVER is not known to be healthy.")
	add(s.IsUnseeded, "The mailboxes on SERVER are not seeded yet.")
	add(s.MayBeEmpty, "SERVER may be empty: its mail disk is missing, or it has not reported since it came back.")

	// These faults do not make a copy unusable, because an administrator can repair them while the users are there.
	level = Fault{Grade: Impaired, HitsAll: true}
	add(has(tables.FindingDiskMissing), "A mail disk is missing on SERVER.")
	add(has(tables.FindingDiskUnusable), "The mail disk on SERVER is not writable.")
	add(has(tables.FindingDovecotSettings), "Dovecot on SERVER is missing mailraft's settings.")
	add(s.Report.Users == tables.UsersFailed, "Dovecot on SERVER cannot serve any users.")
	add(has(tables.FindingIMAPBroken), "IMAP sessions cannot start on SERVER.")
	add(has(tables.FindingUserList, tables.FindingLookupSlow), "Dovecot on SERVER cannot list its users.")
	add(has(tables.FindingDovecotPort), "Dovecot on SERVER is not responding on one or more ports.")
	add(has(tables.FindingCertificateExpired), "A certificate on SERVER is not valid.")
	add(has(tables.FindingProxyDown, tables.FindingProxyMisleads), "Mail clients would be unable to connect through HAProxy on SERVER.")
	add(has(tables.FindingPostfixDown, tables.FindingPostfixDefers), "Postfix on SERVER would be unable to accept mail.")

	level = Fault{Grade: Impaired}
	add(s.IsReverted, "SERVER was reverted to a snapshot, and its mailboxes have not caught up yet.")
	add(s.IsSilent, "SERVER is not reporting its status.")
	add(s.HasFailedMailboxes, "Some or all mailboxes on SERVER are not being replicated, so users would be missing mail or recent changes.")
	add(s.IsBehind, "Some or all mailboxes on SERVER are behind, so users would be missing recent changes.")
	add(has(tables.FindingUserReplication), "MariaDB on SERVER is not replicating, so its passwords may be out of date.")
	add(has(tables.FindingRehearsal), "The self-test failed on SERVER, so users may receive duplicates.")
	add(has(tables.FindingPostfixBypass), "Postfix on SERVER bypasses mailraft.")
	add(s.Differs, "The servers differ, so some users may see different behavior.")

	// An administrator should look at these, but no user would notice them today.
	level = Fault{Grade: Ready}
	add(has(tables.FindingDiskLow), "The mail disk on SERVER is nearly full.")
	add(s.IsUncompared, "The servers have not been confirmed to match.")
	return r
}

const (
	// ServerSilenceMax is how long a server may send no report. It sends one every ten seconds.
	ServerSilenceMax = 90 * time.Second
	// partnerSilenceMax is how long the service of a pair may send no report. It keeps quiet about failures of 15 seconds.
	partnerSilenceMax = time.Minute
)

// RateCopy returns the rating of a passive copy of a database.
func RateCopy(t tables.Tables, d tables.Database, c tables.Copy, now mail.Time) Rating {
	server, r := t.ServerOf(d.Name, c.Name), d.ReplicationOf(c.Name)
	s := Standby{
		IsShutDown: server.Reboot.IsDown(),
		IsDead:     !t.HealthOf(d, c.Name).Healthy,
		IsUnseeded: r.Unseeded,
		MayBeEmpty: MayBeEmpty(t, d, c),
		IsReverted: server.Revert.IsPending,
	}

	// The exception of a disabled account needs no repair. Only a pair promises regular reports, and none about its active copy.
	hasException := r.Exceptions != nil && r.Exceptions.Count > r.Exceptions.Disabled
	isPartnerSilent := d.ArePartners(d.Active, c.Name) && now.Sub(max(r.Reported, d.Since)) > partnerSilenceMax
	s.HasFailedMailboxes = r.Failures > 0 || hasException
	s.IsBehind = r.Waiting > 0 || isPartnerSilent

	s.addReports(t, d, server, now)
	return Rate(s)
}

// addReports adds what the servers of a site have found. own is the record of the passive server.
func (s *Standby) addReports(t tables.Tables, d tables.Database, own tables.ServerRecord, now mail.Time) {
	// A server needs some time for its first report after a boot. Until then, the last one before its shutdown stands.
	isSilent := func(r tables.ServerRecord) bool {
		return now.Sub(max(r.Reported, r.Reboot.BootedAt)) > ServerSilenceMax
	}

	servers := t.Servers(d.Name)
	s.IsSilent = len(servers) > 0 && isSilent(own)
	if !s.IsSilent {
		s.Report = own.Report
	}

	// Each server compares on its own schedule, so the newest result counts.
	var comparedAt mail.Time
	for _, r := range slices.DeleteFunc(servers, isSilent) {
		s.IsUncompared = s.IsUncompared || r.Report.Has(tables.FindingUncompared)
		if c := r.Report.Comparison; c != nil && c.At > comparedAt {
			comparedAt, s.Differs = c.At, c.Count > 0
		}
	}

	// HAProxy is tried by connecting through it to the active Dovecot, so it gets the blame for the faults of that Dovecot.
	active := t.ServerOf(d.Name, d.Active).Report
	hasActiveFault := active.Users == tables.UsersFailed || active.Has(tables.FindingDovecotPort, tables.FindingDovecotSettings)
	if hasActiveFault || !t.HealthOf(d, d.Active).Healthy {
		s.Report.Findings = slices.DeleteFunc(s.Report.Findings, func(f tables.Finding) bool {
			return f.Kind == tables.FindingProxyDown || f.Kind == tables.FindingProxyMisleads
		})
	}
}
