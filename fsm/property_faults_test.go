package fsm

import (
	"maps"
	"slices"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// This file has the steps of TestResubmission that leave a copy with less mail
// than its reports suggest, and checks that the loss never goes unnoticed.

// verifyMissingMail checks that every delivery that d's active copy lacks is
// queued or reported.
func (w *model) verifyMissingMail(d tables.Database) {
	isRestoring := func(r tables.Request) bool {
		return r.Database == d.Name && r.By != modelAdmin && safetynet.MayStillSend(&r)
	}
	if w.isActiveFaulty(d) || slices.ContainsFunc(w.openRequests(), isRestoring) {
		return
	}

	missing := letters{}
	for _, x := range w.log {
		_, isThere := w.stores[d.Name+"/"+d.Active][x.letter]
		if x.database == d.Name && !x.failed && !isThere && !w.strayed[x.address] {
			missing[x.letter] = true
		}
	}
	for _, o := range w.made {
		if o.database == d.Name && o.state == tables.Pending {
			delete(missing, o.letter)
		}
	}
	w.removeReported(d.Name, missing)

	for _, x := range w.log {
		if missing[x.letter] {
			w.rt.Fatalf("%s: copy %s lacks %s for %s, which is neither queued nor reported\n%s",
				d.Name, d.Active, x.origin, x.address, w.history(x.letter, d.Name))
		}
	}
}

// isActiveFaulty reports whether d's active server has a missing disk, or is
// paused after a revert. Both have their own warnings, and mail is only resubmitted afterward.
func (w *model) isActiveFaulty(d tables.Database) bool {
	return w.unmounted[d.Name+"/"+d.Active] || read(w, func(v *tables.View) bool { return failover.PausedUntil(v.Tables, d) != 0 })
}

// removeReported removes the letters that were delivered within a shortfall's
// gap, or whose mailbox it names while the message is retained.
func (w *model) removeReported(database string, missing letters) {
	v := w.f.View()
	defer v.Close()
	isUnrestored := safetynet.UnrestoredFilter(v.Tables, w.now)
	isRetained := func(origin mail.ID) bool {
		m, ok := v.Message(origin)
		return ok && isUnrestored(m) || slices.ContainsFunc(slices.Collect(v.Resubmissions(origin)), isUnrestored)
	}

	for r := range v.Requests(0) {
		if len(missing) == 0 {
			return
		}

		s := safetynet.ComputeShortfall(v.Tables, r, w.now)
		maps.DeleteFunc(missing, func(l letter, _ bool) bool { return slices.Contains(s.Mailboxes, l.address) && isRetained(l.origin) })
		for _, x := range w.log {
			covers := func(g tables.RequestGap) bool { return g.Start <= x.at && x.at < g.End }
			if r.Database == database && slices.ContainsFunc(s.Gaps, covers) {
				delete(missing, x.letter)
			}
		}
	}
}

// ordinaryFailover replaces an intact copy with one that's in sync, apart from a
// disabled account or a mailbox that's slightly behind. It expects no warning.
func (w *model) ordinaryFailover() {
	w.age()
	w.calm()
	d := w.database("DB1")
	isIncomplete := read(w, func(v *tables.View) bool { return v.HasIncompleteRequests() })
	if isIncomplete || w.isActiveFaulty(d) || len(w.openRequests()) > 0 || w.wipes > 0 {
		return
	}

	name := "b"
	if d.Active == name {
		name = "a"
	}
	w.now++
	w.stores["DB1/"+name], w.annCopied[name] = maps.Clone(w.stores["DB1/"+d.Active]), w.now
	report := command.DatabaseChange{Copies: []tables.Copy{{Name: name, DataThrough: w.now}}}
	if w.chance(2, "disabled account") {
		named := []tables.Exception{{Mailbox: "ann@example.test", Through: w.now}, {Mailbox: "gone@example.test", Disabled: true}}
		if w.chance(2, "no other exception") {
			named = named[1:]
		}
		report.Exceptions = &tables.Exceptions{Count: len(named), Disabled: 1, Named: named}
	}
	w.reportRun(report)
	w.traffic()
	w.activate(name, true /* auto */)
	w.calm()

	r, _ := w.requestOf(w.database("DB1"))
	if s := read(w, func(v *tables.View) safetynet.Shortfall { return safetynet.ComputeShortfall(v.Tables, r, w.now) }); s.Exists() {
		w.rt.Fatalf("unexpected warning after an ordinary failover: %+v\n%s", s, w.history(letter{}, "DB1"))
	}
	w.ordinary++
}

// traffic delivers a new message, and lets more than any copy's slack pass.
func (w *model) traffic() {
	w.now++
	w.accept()
	w.deliverAll()
	w.now = w.now.Add(2 * time.Minute)
}

// age sometimes lets more than the hold time pass, so that all mail may expire.
func (w *model) age() {
	if !w.chance(3, "age") {
		return
	}

	w.calm()
	w.now = w.now.Add(2 * time.Hour)
	w.reportHealth(w.database("DB1").Active, true)
	w.do(command.KindExpire, command.Limit{Rows: 1000})
}

// reportRun sends c as the replication service's report on one copy of DB1.
func (w *model) reportRun(c command.DatabaseChange) {
	c.Op, c.Name, c.Run.SupportsSwitchover = ops.Report, "DB1", true
	w.must(command.KindDatabase, c)
	if c.Copies[0].DataThrough != 0 {
		w.lastReport[c.Copies[0].Name] = c
	}
}

// afterLoss makes the events that could hide a copy's loss likely: the service
// repeats its last successful report, and the copy is activated.
func (w *model) afterLoss(name string) {
	w.now++
	if c, ok := w.lastReport[name]; ok && w.chance(2, "repeat report") {
		w.reportRun(c)
	}
	if name != w.database("DB1").Active && w.chance(2, "activate") {
		w.activate(name, true /* auto */)
		w.calm()
	}
}

// reportServer sends a report from a copy's server, and returns its member's ID.
func (w *model) reportServer(name string) mail.MemberID {
	c := command.ServerReport{Database: "DB1", Copy: name, Member: mail.MemberID(name[0])}
	c.Report.Users = tables.UsersServed
	if w.unmounted["DB1/"+name] {
		c.Report.Findings = []tables.Finding{{Kind: tables.FindingDiskMissing}}
	}
	w.must(command.KindServer, c)
	return c.Member
}

func (w *model) reportHealth(name string, isHealthy bool) {
	d := w.database("DB1")
	verdict := command.CopyHealth{Database: d.Name, Copy: name, Addr: d.Copy(name).Addr, Healthy: isHealthy}
	w.must(command.KindHealth, command.Health{Term: w.term, Copies: []command.CopyHealth{verdict}})
}

// revert takes a copy's server back to a snapshot.
func (w *model) revert() {
	name, _ := pick(w, "copy", []string{"a", "b", "c", "d"})
	age, _ := pick(w, "age", []time.Duration{0, 10 * time.Minute, 2 * time.Hour})
	snapshotAt := w.now.Add(-age)
	w.traffic()
	if name != w.database("DB1").Active {
		w.replicateTo(name)
	}

	maps.DeleteFunc(w.stores["DB1/"+name], func(_ letter, at mail.Time) bool { return at >= snapshotAt })
	w.must(command.KindRollback, command.Rollback{Member: w.reportServer(name), RevertID: uint64(w.now), From: snapshotAt})
	if name == w.database("DB1").Active && w.chance(2, "resume") {
		w.now = read(w, func(v *tables.View) mail.Time { return failover.PausedUntil(v.Tables, w.database("DB1")) })
		activation := w.database("DB1").Activation
		resume := command.Activate{Database: "DB1", Copy: name, From: name, Activation: activation, Auto: true, Term: w.term}
		w.must(command.KindActivate, resume)
	}
	w.afterLoss(name)
}

// damage empties Ann's mailbox on a passive copy.
func (w *model) damage() {
	_, names := w.passive()
	name, _ := pick(w, "copy", names)
	damage, _ := pick(w, "damage", []tables.Damage{tables.RolledBack, tables.Emptied})
	w.traffic()
	w.age()
	w.replicateTo(name)

	maps.DeleteFunc(w.stores["DB1/"+name], func(l letter, _ mail.Time) bool { return l.address == "ann@example.test" })
	delete(w.annCopied, name)
	w.reportRun(command.DatabaseChange{Copies: []tables.Copy{{Name: name}}, Run: tables.RunState{Damage: damage}})
	w.afterLoss(name)
}

// liveOutage stops the live copy, which only returns after the active one has died.
func (w *model) liveOutage() {
	active := w.database("DB1").Active
	if active == "d" {
		return
	}

	w.reportHealth("d", false)
	w.traffic()
	w.reportHealth(active, true)
	w.now++
	w.activate("d", true /* auto */)
}

// unmount removes the active server's mail disk, so that its deliveries are lost.
func (w *model) unmount() {
	name := w.database("DB1").Active
	w.reportServer(name)
	w.unmounted["DB1/"+name] = true
	w.reportServer(name)
	w.traffic()
	if w.chance(2, "briefly") {
		w.remount()
	}
}

// remount brings back all missing disks, which interrupts any deliveries.
func (w *model) remount() {
	for _, name := range []string{"a", "b", "c", "d"} {
		if w.unmounted["DB1/"+name] {
			delete(w.unmounted, "DB1/"+name)
			w.flights = nil
			w.now++
			w.reportServer(name)
		}
	}
}

// rejectResubmissions advances the requests, and fails all of their mail.
func (w *model) rejectResubmissions() {
	for _, r := range w.openRequests() {
		w.must(command.KindAdvance, command.Advance{Request: r.ID, Rows: 20})
	}
	w.verifyResubmissions()

	w.flights = nil
	for _, mb := range w.members(isUp) {
		for _, m := range read(w, func(v *tables.View) []*tables.Message { return slices.Collect(v.Active(mb.ID)) }) {
			if m.Request != 0 {
				w.begin(m, mb)
			}
		}
	}
	for _, a := range w.flights {
		o := mail.Outcome{Recipient: a.recipient, Copy: a.copy, Activation: a.activation, Result: mail.Failed, Reply: mail.Reply{Code: 552}}
		w.reportOutcome(a, o)
	}
	w.flights = nil
}

// overlapRequests fails over while a manual request is sending the same mail,
// which is then rejected.
func (w *model) overlapRequests() {
	w.traffic()
	w.do(command.KindRequestAdd, command.RequestAdd{By: modelAdmin, Database: "DB1"})
	for _, r := range w.openRequests() {
		w.must(command.KindAdvance, command.Advance{Request: r.ID, Rows: 100})
	}
	w.verifyResubmissions()

	w.failover()
	for _, r := range w.openRequests() {
		for w.must(command.KindAdvance, command.Advance{Request: r.ID, Rows: 20}).More {
		}
	}
	w.rejectResubmissions()
}

// redirect accepts a message for a mailbox in DB2, and redirects it to DB1 or to Bob.
func (w *model) redirect() {
	id := w.acceptFor([]string{redirectedMailbox})
	if id.IsZero() {
		return
	}

	c := command.MessageChange{Op: ops.Redirect, IDs: []mail.ID{id}, Database: "DB1"}
	if w.chance(2, "to an address") {
		c.Database, c.To = "", "bob@example.test"
		w.sent[id] = letters{{id, c.To}: true}
	}
	w.must(command.KindMessage, c)

	// The envelope is only resolved again if the primary server is unresponsive.
	if w.resolvesAgain && len(w.members(isUp)) >= 3 {
		w.deliverAll()
		w.must(command.KindMemberDown, command.MemberChange{Member: w.row(id).Primary})
		w.now = w.now.Add(16 * time.Minute)
		w.failover()
		w.calm()
	}
}

// jumpClocks moves the clocks ahead. Until the log follows them, replication
// uses the new time, while deliveries carry the old one.
func (w *model) jumpClocks() {
	const jump = 30 * time.Minute
	d, names := w.passive()
	name, _ := pick(w, "copy", names)
	clocks, _ := pick(w, "clocks", []command.Clocks{command.ClocksJumped, command.ClocksJumped, command.ClocksStartedAhead})
	w.must(command.KindTick, command.Tick{Clocks: clocks})
	w.now++
	runStart := w.now.Add(jump)
	w.stores["DB1/"+name] = maps.Clone(w.stores["DB1/"+d.Active])
	w.traffic()
	w.must(command.KindTick, command.Tick{Clocks: command.ClocksConfirmed})

	w.silent(jump)
	w.must(command.KindTick, command.Tick{Clocks: command.ClocksSteady})
	clear(w.lastReport) // only the latest jump is remembered
	w.reportRun(command.DatabaseChange{Copies: []tables.Copy{{Name: name, DataThrough: runStart}}})
	w.afterLoss(name)
}
