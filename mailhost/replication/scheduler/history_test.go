package scheduler

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"

	"github.com/hashicorp/go-hclog"
)

// A history is a random series of episodes. In each, a user works, the real rules run against two servers, and a fault
// happens. Afterwards the administrator does only what the service advises. The history knows what the user has deleted, and
// what a fault has destroyed. audit_test.go has the promises that it checks.

var (
	historyCount = flag.Uint64("histories", 2000, "`number` of random histories; -short runs a fiftieth")
	firstHistory = flag.Uint64("first-history", 1, "`seed` of the first history")
)

func TestRandomHistoriesKeepThePromises(t *testing.T) {
	count := *historyCount
	if testing.Short() {
		count /= 50
	}

	const parts, failuresMax = 4, 3
	for part := range uint64(parts) {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				failures := 0
				for seed := *firstHistory + part; seed < *firstHistory+count && failures < failuresMax; seed += parts {
					h := newModelHistory(seed, time.Now)
					if seed%5 != 0 {
						h.useFingerprints()
						h.hasLogouts = seed%2 == 0
					}
					if err := h.play(); err != nil {
						failures++
						t.Errorf("%v\nrepeat it with: -first-history %d -histories 1\n%s", err, seed, strings.Join(h.story, "\n"))
					}
				}
			})
		})
	}
}

// mailServer is a server of the model, or a real Dovecot.
type mailServer interface {
	Execute(context.Context, doveadm.Command) ([]byte, error)
	deliver(letter int, stamp mail.Stamp)
	logIn()
	act(action)
	loseFile(shown)
	loseVolume()
	takeSnapshot()
	restoreSnapshot()
}

// history implements servers, fileStore and Boundary for the service.
type history struct {
	random  *rand.Rand
	servers [2]mailServer
	// world is nil in a calm history, in which nothing happens during a round, and which can be replayed with real servers.
	world *modelWorld
	pause func() // lets time pass between two events
	// hasFingerprints needs a world. Otherwise each round asks the servers, as a single round does.
	hasFingerprints bool
	// hasLogouts follows some rounds with a logout, which changes a fingerprint but no mail.
	hasLogouts bool

	service *Pair
	files   sync.Map // contents by name; the service deletes removed mailboxes beside its jobs
	// beforeStep runs before each command of the service, and before each change of its files.
	beforeStep func()
	kill       context.CancelFunc // ends the present round
	isKilled   bool

	active     side
	activation uint64
	isClosed   bool      // for the last round of a switch
	through    time.Time // of the last report about the passive server

	audit
}

func newModelHistory(seed uint64, now func() time.Time) *history {
	world, both := newModelServers(now)
	h := newHistory(seed, both)
	h.world, h.pause = world, func() { time.Sleep(2 * time.Second) }
	world.beforeFolder = func(string) { h.beforeStep() }
	return h
}

func (h *history) useFingerprints() {
	h.hasFingerprints = true
	h.restartService()
}

func newHistory(seed uint64, both [2]mailServer) *history {
	h := &history{random: rand.New(rand.NewPCG(seed, 0)), servers: both, activation: 1}
	h.pause, h.beforeStep = func() {}, func() {}
	h.uids = map[uidName]int{}
	h.restartService()
	return h
}

// play plays the history until a promise is broken.
func (h *history) play() error {
	const episodes = 3

	h.runRound() // announces the blocks of UIDs
	h.work()
	h.settle()

	for n := 0; n < episodes && h.broken == nil; n++ {
		f := faults[h.random.IntN(len(faults))]
		h.tell("== %s", f.name)
		h.goOn()
		f.happen(h)
		h.settle()
		h.settle() // finds the mailbox unchanged
		h.auditEpisode()
		if h.hidesDamage {
			break // flags can stay different until the daily reading
		}
	}
	return h.broken
}

var faults = []struct {
	name   string
	happen func(*history)
}{
	{name: "no fault", happen: (*history).goOn},
	{name: "planned switch", happen: func(h *history) { h.switchOver(); h.goOn() }},
	{name: "planned switch, and a late use of the former server", happen: (*history).switchOverWithLateUse},
	{name: "planned switch, and a failover", happen: func(h *history) { h.switchOver(); h.runRound(); h.work(); h.failOver(); h.goOn() }},
	{name: "failover", happen: func(h *history) { h.failOver(); h.goOn() }},
	{name: "two failovers without a merge", happen: func(h *history) { h.failOver(); h.failOver(); h.goOn() }},
	{name: "the passive server loses a file", happen: func(h *history) { h.damagePassive(h.loseFile) }},
	{name: "the passive server loses its volume", happen: func(h *history) { h.damagePassive(h.loseVolume) }},
	{name: "the passive server is rolled back", happen: func(h *history) { h.damagePassive(h.prepareSnapshot(h.active.Other())) }},
	{name: "the active server loses a file", happen: func(h *history) { h.damageActive(h.loseFile) }},
	{name: "the active server loses its volume", happen: func(h *history) { h.damageActive(h.loseVolume) }},
	{name: "the active server is rolled back", happen: (*history).rollActiveBack},
	{name: "the active server loses a file during a round", happen: (*history).loseFileDuringRound},
	{name: "failover, and the old server loses a file", happen: func(h *history) { h.damageOld(h.loseFile) }},
	{name: "failover, and the old server loses its volume", happen: func(h *history) { h.damageOld(h.loseVolume) }},
	{name: "failover, and the old server is rolled back", happen: func(h *history) { h.damageOld(h.prepareSnapshot(h.active)) }},
}

// goOn lets the user work while the service runs. The service may be killed after any step, and the user may act between two.
func (h *history) goOn() {
	for range h.random.IntN(4) {
		switch kind, step := h.random.IntN(5), h.random.IntN(40); {
		case kind < 2:
			h.work()
		case kind == 2 || h.world == nil:
			h.runRound()
		case kind == 3:
			h.runRoundWith(step, h.killService)
		default:
			h.runRoundWith(step, h.useMailbox)
		}
	}
}

// work delivers some mail, and lets the user do some things.
func (h *history) work() {
	for range h.random.IntN(3) {
		n := h.addLetter()
		h.letters[n].id = mail.NewID(mail.At(time.Now()), uint64(n), 0)
		h.send(n, false)
	}
	for range h.random.IntN(4) {
		h.useMailbox()
	}
}

func (h *history) send(n int, isRepeated bool) {
	h.pause()
	h.tell("#%d is sent", n)
	h.letters[n].sentAt = time.Now()
	h.servers[h.active].deliver(n, mail.Stamp{ID: h.letters[n].id, Activation: h.activation, Repeated: isRepeated})
}

// resubmit sends the mail again that was delivered since a time, as the Safety Net does.
func (h *history) resubmit(since time.Time) {
	for n, l := range h.letters {
		if !l.id.IsZero() && !l.sentAt.Before(since) {
			h.noteResubmission(l)
			h.send(n, true)
		}
	}
}

// action is one thing that the user does by IMAP.
type action struct {
	kind           actionKind
	folder, target string
	uid            number
	letter         int
}

type actionKind string

const (
	writes        actionKind = "writes"
	marksRead     actionKind = "marks as read"
	moves         actionKind = "moves"
	deletes       actionKind = "deletes"
	deletesFolder actionKind = "deletes the folder of"
	seesExpiry    actionKind = "lets Expunged expire up to"
	isExpunged    actionKind = "lets doveadm expunge"
)

// useMailbox lets the user do one thing on the active server.
func (h *history) useMailbox() {
	h.pause()
	server := h.servers[h.active]
	server.logIn()
	all := h.list(h.active)
	h.checkUIDs(h.active, all)

	kinds := []actionKind{writes, writes, marksRead, moves, moves, moves, deletes, deletes, deletesFolder, seesExpiry, isExpunged}
	a := action{kind: kinds[h.random.IntN(len(kinds))], target: []string{"INBOX", "Work", "Sent"}[h.random.IntN(3)]}
	candidates := slices.DeleteFunc(slices.Clone(all), func(m shown) bool { return !h.suits(a, m) })
	if a.kind == writes || len(candidates) == 0 {
		a.kind, a.letter = writes, h.addLetter()
	} else {
		m := candidates[h.random.IntN(len(candidates))]
		a.folder, a.uid, a.letter = m.Folder, m.UID, int(m.Letter)
	}

	h.tell("the user %s #%d (%s, %s)", a.kind, a.letter, a.folder, a.target)
	h.noteAction(a, all)
	switch a.kind {
	case isExpunged:
		h.mustChange(h.active, mailbox.Client.Expunge, mailbox.InFolders(a.folder).WithUIDs(fmt.Sprint(a.uid)))
	case seesExpiry:
		h.mustChange(h.active, mailbox.Client.Destroy, mailbox.InFolders(a.folder).WithUIDs(fmt.Sprint("1:", a.uid)))
	default:
		server.act(a)
	}
}

// suits reports whether an action can be done to a message.
func (h *history) suits(a action, m shown) bool {
	switch a.kind {
	case seesExpiry: // after days, so the service has seen the deletion long ago
		return !m.isVisible() && slices.ContainsFunc(h.settled, m.isAt)
	case deletesFolder:
		return m.Folder == "Work"
	case moves:
		return m.isVisible() && m.Folder != a.target
	}
	return m.isVisible()
}

// failOver activates the passive server. The user works there before the old one returns.
func (h *history) failOver() {
	h.tell("failover")
	h.noteFailover()
	since := h.through
	h.activate()
	h.resubmit(since)
	h.work()
}

func (h *history) activate() {
	h.active, h.activation, h.through = h.active.Other(), h.activation+1, time.Time{}
	h.restartService()
}

// switchOver moves the user without a loss. The service runs on, so that it can waive the raise.
func (h *history) switchOver() {
	h.settle()
	h.work()
	h.settle()
	if h.world != nil && h.random.IntN(3) > 0 {
		time.Sleep(time.Minute) // no delivery is under way any more
	}

	h.tell("the server is closed")
	h.isClosed = true
	h.settle()
	before := h.list(h.active)

	h.isClosed, h.active, h.activation, h.through = false, h.active.Other(), h.activation+1, time.Time{}
	if after := h.list(h.active); !slices.Equal(after, before) {
		h.fail("before the planned switch, the user had %v, and now %v", before, after)
	}
}

// switchOverWithLateUse lets the former server give out a UID: to a delivery that has begun before the switch, and to a mail program
// that comes when that server is open again. The user works on the new server meanwhile, and may be moved back.
func (h *history) switchOverWithLateUse() {
	h.switchOver()
	former := h.active.Other()

	if h.random.IntN(3) == 0 {
		n := h.addLetter()
		h.tell("#%d reaches the former server", n)
		h.servers[former].deliver(n, mail.Stamp{Activation: h.activation - 1})
		h.noteLateUse(former)
	}
	h.runRound()

	if h.random.IntN(2) == 0 {
		n := h.addLetter()
		h.tell("the user writes #%d on the former server", n)
		h.servers[former].act(action{kind: writes, target: "INBOX", letter: n})
		h.noteLateUse(former)
	}
	h.work()

	if h.random.IntN(2) == 0 {
		h.switchOver()
	}
	h.goOn()
}

// damage is a fault of the storage of one server.
type damage func(side)

func (h *history) damagePassive(d damage) {
	h.damage(h.active.Other(), d)
	h.goOn()
}

func (h *history) damageActive(d damage) {
	h.damage(h.active, d)
	h.goOnAfterDamage()
}

// goOnAfterDamage lets the administrator send the received mail again, as the guide advises.
func (h *history) goOnAfterDamage() {
	h.goOn()
	h.settle()
	h.resubmit(time.Time{})
}

// rollActiveBack lets the user work before the repair only half of the time, because that work can hide the damage.
func (h *history) rollActiveBack() {
	h.damage(h.active, h.prepareSnapshot(h.active))
	if h.random.IntN(2) == 0 {
		h.hidesDamage = true
	} else {
		h.settle()
	}
	h.goOnAfterDamage()
}

func (h *history) damageOld(d damage) {
	h.failOver()
	h.damagePassive(d)
}

func (h *history) loseFileDuringRound() {
	h.work()
	if h.world != nil {
		h.runRoundWith(h.random.IntN(25), func() { h.damage(h.active, h.loseFile) })
	}
	h.goOnAfterDamage()
}

func (h *history) damage(s side, d damage) {
	h.pause()
	before := h.list(s)
	d(s)
	h.noteDamage(s, before)
}

func (h *history) loseFile(s side) {
	candidates := slices.DeleteFunc(h.list(s), func(m shown) bool { return !m.isVisible() || !h.letters[m.Letter].showsLoss() })
	if len(candidates) > 0 {
		m := candidates[h.random.IntN(len(candidates))]
		h.tell("server %d loses %v", s, m)
		h.servers[s].loseFile(m)
		h.lostFiles = append(h.lostFiles, h.letters[m.Letter])
	}
}

func (h *history) loseVolume(s side) {
	h.tell("server %d loses its volume", s)
	h.servers[s].loseVolume()
}

// prepareSnapshot takes a snapshot, lets time go on, and returns the damage that restores it.
func (h *history) prepareSnapshot(s side) damage {
	h.settle()
	h.tell("snapshot of server %d", s)
	h.servers[s].takeSnapshot()
	h.work()
	h.settle()
	h.work()

	return func(side) {
		h.tell("server %d is rolled back", s)
		h.servers[s].restoreSnapshot()
	}
}

// settle runs rounds until the passive server is complete. It recovers the mail that the service asks about.
func (h *history) settle() {
	const roundsMax = 10
	var r Result
	for range roundsMax {
		r = h.runRound()
		isComplete := r.Err == nil && len(r.Failed) == 0
		last := replication.ReadSummary(h, modelUser)

		switch {
		case isComplete && last.Quarantined == 0:
			return
		case isComplete:
			h.noteQuarantine()
			h.decide()
		case len(r.Failed) > 0 && r.Failed[0].State == replication.Suspended:
			h.noteRecovery(r.Failed[0].Err)
			h.decide()
		}
	}
	h.fail("the passive server does not become complete: %v %v", r.Err, r.Failed)
}

// decide lets the administrator recover the mail. Sometimes the administrator first accepts its loss by mistake.
func (h *history) decide() {
	ask := func(wanted replication.Action) {
		h.tell("the administrator asks for %d", wanted)
		h.storeOrder(wanted)
	}

	if h.random.IntN(3) > 0 {
		ask(replication.RecoverMissing)
		return
	}
	ask(replication.AcceptLoss)
	for range 3 { // a report of the damage, and the reseed
		h.runRound()
	}
	ask(replication.RecoverAccepted)
}

// storeOrder gives an order without waiting for it, and returns the place of its answer.
func (h *history) storeOrder(wanted replication.Action) *replication.Answer {
	answer, order := new(replication.Answer), &replication.Order{Action: wanted}
	order.Reply = func(a replication.Answer) {
		*answer = a
		h.service.orders.CompareAndDelete(modelUser, order)
	}

	h.service.orders.Store(modelUser, order)
	return answer
}

// runRoundWith runs a round, and lets something happen before one of its steps.
func (h *history) runRoundWith(step int, event func()) {
	h.beforeStep = func() {
		if step--; step == -1 {
			h.isInterrupted = true
			event()
		}
	}
	h.runRound()
	h.beforeStep = func() {}
}

func (h *history) runRound() Result {
	h.pause()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	h.kill = cancel

	h.tell("a round begins")
	before, events := h.list(h.active), len(h.story)
	roles, _ := h.service.readRoles(ctx) // fails only if the service is killed
	r, _ := h.service.synchronize(ctx, roles, 0)
	h.service.reportedAt = h.service.reportedAt.Add(1) // virtual time stands still between the end of a job and its report
	isUndisturbed := len(h.story) == events
	h.tell("the round ends: %v %v", r.Err, r.Failed)

	switch {
	case ctx.Err() != nil:
		h.restartService()
	case r.Err == nil && len(r.Failed) == 0:
		h.checkCompleteRound(before, isUndisturbed)
		if s, isModel := h.servers[h.active].(*modelServer); isModel && h.hasLogouts && len(h.story)%3 == 0 {
			s.logouts++
			return h.runRound()
		}
	}
	return r
}

// killService ends the service, so that its next step has no effect. A run of "doveadm sync" ends after some folders.
func (h *history) killService() {
	h.tell("the service is killed")
	h.kill()
	h.isKilled = true
	h.world.foldersLeft = h.random.IntN(4)
}

func (h *history) restartService() {
	layout := dovecot.Layout{Version: "2.3", Format: "maildir", Expunged: mail.ExpungedFolder, Patterns: []string{"*"}}
	old := cmp.Or(h.service, &Pair{})
	h.service = &Pair{Boundary: h, Logger: hclog.NewNullLogger(), Layout: layout, looksAtFiles: h.hasFingerprints}
	h.service.attach(h, h)
	for user, pending := range old.orders.Range { // the command sends its order again
		h.service.orders.Store(user, pending)
	}

	h.isKilled = false
	if h.world != nil {
		h.world.foldersLeft = notLimited
	}
}

func (h *history) Execute(ctx context.Context, s side, c doveadm.Command) ([]byte, error) {
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if h.beforeStep(); ctx.Err() == nil {
		return h.servers[s].Execute(ctx, c)
	}

	if c.UsesTunnel {
		_, _ = h.servers[s].Execute(ctx, c) // the service never learns the result
	}
	return nil, ctx.Err()
}

func (h *history) survey(ctx context.Context, s side, r doveadm.SurveyRequest) (found doveadm.Survey, err error) {
	if r.Only != nil {
		r.Locations = []doveadm.Location{*r.Only}
	}

	h.beforeStep()
	for _, l := range r.Locations {
		found.Fingerprints = append(found.Fingerprints, h.servers[s].(*modelServer).takeFingerprint(l))
	}
	return found, ctx.Err()
}

func (h *history) checkPeer(ctx context.Context) error { return ctx.Err() }

func (h *history) Read(name string) ([]byte, error) {
	text, exists := h.files.Load(name)
	if !exists {
		return nil, fs.ErrNotExist
	}
	return text.([]byte), nil
}

func (h *history) Write(name string, text []byte) error {
	return h.changeFiles(func() { h.files.Store(name, text) })
}

func (h *history) Remove(name string) error {
	return h.changeFiles(func() { h.files.Delete(name) })
}

func (h *history) changeFiles(change func()) error {
	if h.beforeStep(); h.isKilled {
		return context.Canceled
	}
	change()
	return nil
}

// Roles implements Boundary.
func (h *history) Roles(ctx context.Context) (Roles, error) {
	roles := Roles{Activation: h.activation, Active: Role(h.active)}
	if h.isClosed {
		roles.Switchover = 1
	}
	return roles, ctx.Err()
}

// Report implements Boundary.
func (h *history) Report(ctx context.Context, r Result) error {
	switch {
	case ctx.Err() != nil:
	case r.Damage != replication.Undamaged:
		h.through = time.Time{}
	case !r.Through.IsZero():
		h.through = r.Through
	}
	return ctx.Err()
}

// shown is a message in a folder, as a mail program sees it.
type shown struct {
	Folder string `json:"mailbox"`
	UID    number
	Letter number `json:"hdr.subject"`
	Flags  string
}

func (m shown) isVisible() bool { return m.Folder != mail.ExpungedFolder }

func (m shown) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s/%d=#%d %s", m.Folder, m.UID, m.Letter, m.Flags))
}

// list returns the messages of a server, in the order of folders and UIDs.
func (h *history) list(s side) []shown { return h.listFolders(s, "*") }

func (h *history) listFolders(s side, pattern string) (all []shown) {
	const fields = "mailbox uid hdr.subject flags"
	table := h.mustExecute(s, doveadm.Command{Name: "fetch", Args: []string{fields, "mailbox", pattern}, Columns: fields})
	if err := json.Unmarshal(table, &all); err != nil {
		panic(err)
	}

	for i := range all {
		flags := slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(all[i].Flags, `\Recent`, "")))
		all[i].Flags = strings.Join(flags, " ")
	}
	slices.SortStableFunc(all, func(a, b shown) int { return strings.Compare(a.Folder, b.Folder) })
	return all
}

func (h *history) mustChange(s side, change func(mailbox.Client, context.Context, mailbox.Query) error, q mailbox.Query) {
	if err := change(mailbox.Client{Server: h.servers[s].Execute, User: modelUser}, context.Background(), q); err != nil {
		panic(err)
	}
}

func (h *history) mustExecute(s side, c doveadm.Command) []byte {
	c.User = modelUser
	out, err := h.servers[s].Execute(context.Background(), c)
	if err != nil {
		panic(err)
	}
	return out
}
