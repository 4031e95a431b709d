package fsm

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// commands maps the first word of a script line to its handler.
var commands map[string]func(*script, args) string

func init() {
	commands = map[string]func(*script, args) string{
		// Log entries, in order of kind.
		"delays": func(s *script, a args) string {
			return s.apply(command.KindDelays, command.Delays{IDs: s.idList(a.words)})
		},
		"reroute": func(s *script, a args) string {
			return s.apply(command.KindReroute, command.Reroute{IDs: s.idList(a.words)})
		},
		"mail-counts": (*script).mailCounts,
		"recipients":  (*script).recipientResults,
		"tell":        (*script).notify,
		"term-start":  (*script).termStart,
		"tick":        (*script).tick, "clocks": (*script).tickClocks,
		"accept":      (*script).accept,
		"salvage":     (*script).salvage,
		"withdraw":    (*script).withdraw,
		"report":      (*script).report,
		"discard":     (*script).discard,
		"expire":      func(s *script, a args) string { return s.apply(command.KindExpire, s.limit(a)) },
		"member-add":  (*script).memberAdd,
		"member-down": func(s *script, a args) string { return s.apply(command.KindMemberDown, s.change(a)) },
		"member-up":   func(s *script, a args) string { return s.apply(command.KindMemberUp, s.change(a)) },
		"takeover":    func(s *script, a args) string { return s.apply(command.KindTakeover, s.change(a)) },
		"protect":     func(s *script, a args) string { return s.apply(command.KindProtect, s.limit(a)) },
		"expand": func(s *script, a args) string {
			return s.apply(command.KindExpand, command.Expand{ID: s.id(a.word(0))})
		},
		"configure": (*script).configure,
		"directory": (*script).directory,
		"next-hop":  (*script).nextHop,
		"group-of":  (*script).groupOf,
		"database":  (*script).database,
		"token":     (*script).token,
		"queue":     (*script).queue,
		"message":   (*script).message,
		"purge": func(s *script, a args) string {
			return s.apply(command.KindPurge, command.Purge{IDs: s.idList(a.words)})
		},
		"mark":  (*script).mark,
		"found": (*script).found,

		"join-secret": (*script).joinSecret,
		"readmit": func(s *script, a args) string {
			return s.apply(command.KindReadmit, command.Readmit{Name: a.word(0), By: a.get("by", "")})
		},
		"member-remove": (*script).memberRemove,
		"drain":         (*script).drain,
		"hand-over":     (*script).handOver,
		"member-cert": func(s *script, a args) string {
			return s.apply(command.KindMemberCert, command.MemberCert{Member: s.member(a.word(0)), Serial: a.word(1), SigningCA: a.get("signer", ""), TrustedCA: a.get("believes", "")})
		},
		"recover":      (*script).recovered,
		"refound":      (*script).refounded,
		"content-lost": (*script).contentLost,
		"ca":           (*script).changeCA,
		"client":       (*script).changePeer,
		"use-format": func(s *script, a args) string {
			format, err := strconv.ParseUint(a.word(0), 10, 64)
			if err != nil {
				s.fail("%v", err)
			}
			return s.apply(command.KindUseFormat, command.UseFormat{Format: format})
		},
		"member-set": func(s *script, a args) string {
			c := command.MemberSet{Member: s.member(a.word(0)), Addr: a.get("address", "")}
			if site := a.get("site", ""); site != "" {
				c.Settings = &tables.MemberSettings{SMTP: a.get("smtp", ""), Host: a.get("host", ""), Site: site}
			}
			return s.apply(command.KindMemberSet, c)
		},
		"request":       (*script).request,
		"activate":      (*script).activate,
		"health":        (*script).health,
		"flap":          (*script).flap,
		"resubmit":      (*script).resubmit,
		"configuration": (*script).configuration,
		// The cluster's environment.
		"by":       (*script).by,
		"boundary": (*script).threeMembers,
		"upload":   (*script).upload,
		"advance":  (*script).advance,
		"until":    (*script).until,
		"restart":  (*script).restart,
		"crash":    (*script).crashed,
		"install":  (*script).installed,
		"dump":     (*script).dump,
	}
}

func (s *script) apply(k command.Kind, body any) string {
	if s.record != nil {
		body = command.Recorded{Command: body, Record: *s.record}
		s.record = nil
	}
	return s.show(s.do(k, body))
}

// by attaches an administrator's audit record to the next command. This example
// records that ann changed a parameter from 3 to 1:
//
//	by ann min-voters 3 1 reason=x order=7
func (s *script) by(a args) string {
	s.record = &command.Record{Nonce: uint64(s.int(a.get("order", strconv.Itoa(len(s.log)+1)))), By: a.word(0), Reason: a.get("reason", ""), Omitted: s.int(a.get("more", "0")),
		Changes: []tables.BoundaryEvent{{Object: ops.Object(a.get("object", "parameter")), Name: a.word(1), Action: ops.Op(a.get("action", "set")), From: a.word(2), To: a.word(3)}}}
	return ""
}

// until repeats a command until its result shows that no work is left.
func (s *script) until(a args) string {
	line := strings.Join(a.words, " ")
	for _, p := range a.pairs {
		line += " " + p[0] + "=" + p[1]
	}
	n := 1
	for ; strings.Contains(s.command(line), "more"); n++ {
		if n > 1000 {
			s.fail("command still has more work after 1000 repetitions")
		}
	}
	return fmt.Sprintf("done in %d", n)
}

func (s *script) show(a command.Result) string {
	var out []string
	if a.Rejected != nil {
		out = append(out, a.Rejected.String())
	}
	if a.Count > 0 {
		out = append(out, strconv.Itoa(a.Count))
	}
	for i, r := range a.Items {
		if r != nil {
			out = append(out, fmt.Sprintf("%d: %s", i, r))
		}
	}
	if a.More {
		out = append(out, "more")
	}
	if len(out) == 0 {
		out = append(out, "ok")
	}
	text := ""
	if a.Text != "" {
		text = "\n" + strings.TrimSuffix(s.shortenTimes(a.Text), "\n")
	}
	return strings.Join(out, ", ") + text
}

// shortenTimes rewrites the timestamps in text as times of day, the way dumps
// show them.
func (s *script) shortenTimes(text string) string {
	return rfc3339.ReplaceAllStringFunc(text, func(w string) string {
		at, err := time.Parse(time.RFC3339, w)
		if err != nil {
			s.fail("%v", err)
		}
		return clock(mail.At(at))
	})
}

var rfc3339 = regexp.MustCompile(`\d{4}-\d\d-\d\dT[0-9:.]+Z`)

func (s *script) limit(a args) command.Limit { return command.Limit{Rows: s.int(a.get("rows", "100"))} }

func (s *script) change(a args) command.MemberChange {
	return command.MemberChange{Member: s.member(a.word(0)), Rows: s.int(a.get("rows", "100")), Term: uint64(s.int(a.get("term", "0"))),
		Addr: a.get("addr", ""), Site: a.get("site", "")}
}

// found creates a cluster. Every key other than boundary and format sets a parameter.
//
//	found m1 boundary=b1 format=1 NAME=VALUE
func (s *script) found(a args) string {
	id := s.member(a.word(0))
	f := command.Found{Boundary: a.get("boundary", "b1"), Name: "test", First: tables.Member{ID: id, Name: a.word(0), Addr: "a"}, Set: map[string]string{}}
	f.Format = s.initialFormat(a)
	for _, p := range a.pairs {
		if p[0] != "boundary" && p[0] != "format" {
			f.Set[p[0]] = p[1]
		}
	}
	return s.apply(command.KindCreate, f)
}

// initialFormat returns the format argument, which defaults to the newest format.
func (s *script) initialFormat(a args) uint64 {
	return uint64(s.int(a.get("format", strconv.Itoa(Format))))
}

func (s *script) configuration(a args) string {
	s.voters(s.memberList(a.get("voters", "")), s.memberList(a.get("learners", "")))
	return ""
}

// threeMembers creates a three-member cluster. Arguments such as m1=west assign
// members to sites, and format=1 starts it in an older format.
func (s *script) threeMembers(a args) string {
	s.boundaryInFormat(s.initialFormat(a))
	for i := range 3 {
		if site := a.get("m"+strconv.Itoa(i+1), ""); site != "" {
			s.must(command.KindMemberUp, command.MemberChange{Member: mail.MemberID(i + 1), Addr: "a", Site: site})
		}
	}
	return ""
}

func (s *script) termStart(a args) string {
	return s.apply(command.KindTermStart, command.TermStart{Term: uint64(s.int(a.word(0))), Leader: s.member(a.word(1))})
}

// tick applies a Tick, reporting that the given members have all message
// content up to a log index.
//
//	tick m2=now m3=17
func (s *script) tick(a args) string {
	var t command.Tick
	for _, p := range a.pairs {
		who, active := strings.CutSuffix(p[0], "-active")
		c := command.Complete{Member: s.member(who), Index: uint64(len(s.log))}
		if p[1] != "now" {
			c.Index = uint64(s.int(p[1]))
		}
		if active {
			c.Index, c.Active = 0, c.Index
		}
		t.Complete = append(t.Complete, c)
	}
	return s.apply(command.KindTick, t)
}

// advance moves the clock forward. With "silent", the cluster has no quorum
// during that time.
//
//	advance 2d [silent]
func (s *script) advance(a args) string {
	if a.word(1) == "silent" {
		s.silent(s.span(a.word(0)))
		return ""
	}
	s.now = s.now.Add(s.span(a.word(0)))
	return ""
}

// upload simulates a completed upload. Its not-after time is relative to now.
//
//	upload A
func (s *script) upload(a args) string {
	name := a.word(0)
	sub := s.submission(byte(len(s.subs)+1), s.member(a.get("primary", "m1")), s.memberList(a.get("holders", "m1,m2,m3"))...)
	sub.Content.NotAfter = s.now.Add(s.span(a.get("not-after", "10m")))
	sub.Envelope = mail.Envelope{ReversePath: a.get("from", "s@example.org"), Recipients: strings.Split(a.get("to", "alice@example.test"), ",")}
	if sub.Envelope.Recipients[0] == "" {
		sub.Envelope.Recipients = nil
	}
	sub.Envelope.Relay = a.get("relay", "false") == "true"
	sub.Envelope.RewrittenFrom = a.get("rewritten-from", "")
	sub.Envelope.Author = a.get("author", "")
	sub.Trace.User = a.get("user", "")
	if network := a.get("stranger", ""); network != "" {
		sub.Trace.Client = mail.Client{Kind: mail.UntrustedClient, Name: network}
	}
	sub.Fields.MessageID = a.get("message-id", "")
	if add := a.get("add-field", ""); add != "" {
		sub.Overlay = &mail.Overlay{Added: add + "\r\n"}
	}
	sub.Quarantine = a.get("quarantine", "")
	if f := a.get("filtered", ""); f != "" {
		sub.Filtered = strings.Split(f, ";")
	}
	sub.Envelope.EnvelopeID = a.get("envid", "")
	for _, p := range a.pairs { // ask=0:SUCCESS+DELAY:rfc822;bob@example.org
		if p[0] == "ask" {
			sub.Envelope.DSNParams = append(sub.Envelope.DSNParams, make([]mail.DSNParams, len(sub.Envelope.Recipients)-len(sub.Envelope.DSNParams))...)
			f := strings.SplitN(p[1], ":", 3)
			ask := &sub.Envelope.DSNParams[s.int(f[0])]
			if f[1] != "" {
				ask.Notify, _ = mail.ParseNotify(strings.Split(f[1], "+"))
			}
			if len(f) == 3 {
				ask.ORCPT = f[2]
			}
		}
	}
	s.subs[name] = sub
	return ""
}

// accept accepts the named upload, creating it first if necessary.
//
//	accept A …
func (s *script) accept(a args) string {
	name := a.word(0)
	if _, ok := s.subs[name]; !ok {
		s.upload(a)
	}
	c := command.Accept{Submission: s.subs[name]}
	if index := a.get("salvages", ""); index != "" {
		c.Salvages = &command.StrandedID{Term: salvagedTerm(s, a), ID: mail.NewID(begin, uint64(s.int(index)), 0)}
	}
	answer := s.do(command.KindAccept, c)
	return s.named(name, answer)
}

// salvage applies a Salvage, identifying each message by its log index.
//
//	salvage from=800 end=900 801 805
func (s *script) salvage(a args) string {
	c := command.Salvage{Term: salvagedTerm(s, a), From: uint64(s.int(a.get("from", "1"))), End: uint64(s.int(a.get("end", "1")))}
	for _, w := range a.words {
		c.Messages = append(c.Messages, tables.Stranded{ID: mail.NewID(begin, uint64(s.int(w)), 0), Recipients: []int{0}})
	}
	return s.apply(command.KindSalvage, c)
}

func salvagedTerm(s *script, a args) tables.Term {
	return tables.Term{Term: 7, Begin: 790, Nonce: uint64(s.int(a.get("nonce", "1")))}
}

func (s *script) named(name string, a command.Result) string {
	if a.ID.IsZero() {
		return s.show(a)
	}
	if known := s.names[a.ID]; known != "" {
		return "accepted as " + known + " before"
	}
	s.ids[name], s.names[a.ID] = a.ID, name
	return "accepted"
}

func (s *script) withdraw(a args) string {
	name := a.word(0)
	if _, ok := s.subs[name]; !ok {
		s.upload(a)
	}
	return s.named(name, s.do(command.KindWithdraw, command.Withdraw{Content: s.subs[name].Content.ID}))
}

// report applies the results of a delivery attempt. dsn names an upload by the
// reporting member, which is created if necessary.
//
//	report m1 A 0=delivered@a/1 1=deferred+5m 2=failed dsn=D faults=1 queue=db/DB1
func (s *script) report(a args) string {
	r := mail.AttemptResult{ID: s.id(a.word(1))}
	for _, p := range a.pairs {
		if i, err := strconv.Atoi(p[0]); err == nil {
			o := s.outcome(i, p[1])
			o.Queue = mail.QueueKey(a.get("queue", ""))
			r.Outcomes = append(r.Outcomes, o)
		}
	}
	if n := a.get("faults", ""); n != "" {
		r.Fault = &mail.Fault{Count: s.int(n), Text: "internal error"}
	}
	if d := a.get("dsn", ""); d != "" {
		if _, ok := s.subs[d]; !ok {
			s.upload(args{words: []string{d}, pairs: append(a.pairs, [2]string{"from", ""}, [2]string{"primary", a.word(0)})})
		}
		sub := s.subs[d]
		r.Bounce = &sub
	}
	return s.apply(command.KindReport, command.Report{Member: s.member(a.word(0)), Reports: []mail.AttemptResult{r}})
}

// notify reports that the sender has been notified of the given events. D names
// the DSN, or is "-" if there is none.
//
//	tell m1 A D success=0,1 delay=2 expanded=0
func (s *script) notify(a args) string {
	r := mail.AttemptResult{ID: s.id(a.word(1))}
	for _, p := range a.pairs {
		event, ok := map[string]mail.Notify{"success": mail.NotifySuccess, "delay": mail.NotifyDelay, "expanded": 0}[p[0]]
		for n := range strings.SplitSeq(p[1], ",") {
			if ok {
				r.Notified = append(r.Notified, mail.DSNEvent{Recipient: s.int(n), Event: event})
			}
		}
	}
	if d := a.word(2); d != "-" {
		if _, ok := s.subs[d]; !ok {
			s.upload(args{words: []string{d}, pairs: append(a.pairs, [2]string{"from", ""}, [2]string{"primary", a.word(0)})})
		}
		sub := s.subs[d]
		r.StatusDSN = &sub
	}
	return s.apply(command.KindReport, command.Report{Member: s.member(a.word(0)), Reports: []mail.AttemptResult{r}})
}

var results = map[string]mail.Result{"delivered": mail.Delivered, "relayed": mail.Relayed, "deferred": mail.Deferred,
	"failed": mail.Failed, "expired": mail.Expired, "nonsense": 77}

func (s *script) outcome(i int, text string) mail.Outcome {
	o := mail.Outcome{Recipient: i, Activation: 1, Copy: "a", Remote: "host"}
	text, uncertain := strings.CutSuffix(text, "?")
	text, o.Doubt.RecipientExists = strings.CutSuffix(text, "~")
	text, duplicate := strings.CutSuffix(text, "!")
	text, passed := strings.CutSuffix(text, "^")
	text, at, ok := strings.Cut(text, "@")
	if ok {
		name, n, _ := strings.Cut(at, "/")
		o.Copy, o.Activation = name, uint64(s.int(n))
	}
	text, next, ok := strings.Cut(text, "+")
	if ok {
		o.Next = s.now.Add(s.span(next))
	}
	o.Result, ok = results[text]
	if !ok {
		s.fail("unknown result %q", text)
	}
	o.Duplicate, o.NotifiesSender, o.Uncertain = duplicate, passed, uncertain
	o.Reply = mail.Reply{Code: map[mail.Result]int{mail.Delivered: 250, mail.Relayed: 250, mail.Deferred: 451}[o.Result], Text: text}
	if o.Reply.Code == 0 {
		o.Reply.Code = 550
	}
	return o
}

// discard makes a member discard the named messages, or all of its finished
// messages if none are named.
//
//	discard m2 A B
func (s *script) discard(a args) string {
	d := command.Discard{Member: s.member(a.word(0)), IDs: s.idList(a.words[1:])}
	if d.IDs == nil {
		v := s.f.View()
		defer v.Close()
		for id := range v.PendingDiscards(d.Member) {
			d.IDs = append(d.IDs, id)
		}
	}
	return s.apply(command.KindDiscard, d)
}

func (s *script) token(a args) string {
	return s.apply(command.KindToken, command.TokenAdd{Hash: [32]byte{1: a.word(0)[0]}, Role: tables.Role(a.get("role", "member")),
		Until: s.now.Add(s.span(a.get("life", "1h"))), Uses: s.int(a.get("uses", "1")), Replace: a.get("replace", ""),
		By: a.get("by", ""), Revoke: a.has("revoke"), Shard: tables.ShardFromNumber(s.int(a.get("shard", "1"))), Witness: a.has("witness")})
}

func (s *script) memberAdd(a args) string {
	m := tables.Member{ID: s.member(a.word(0)), Name: a.get("name", a.word(0)), Addr: a.get("address", "at-"+a.word(0)), Site: a.get("site", "")}
	m.Key = a.get("key", "")
	if a.has("secret") {
		m.NewSecret = []byte(a.get("secret", ""))
	}
	if a.has("proved") {
		expected := command.ExpectedMember{Fingerprint: a.get("proved", "")}
		if a.has("replace") {
			expected.Replace = s.member(a.get("replace", ""))
		}
		return s.apply(command.KindMemberAdd, command.MemberAdd{Member: m, Expected: &expected})
	}
	return s.apply(command.KindMemberAdd, command.MemberAdd{Member: m, Token: [32]byte{1: a.get("token", "x")[0]}})
}

// joinSecret records a fingerprint, or revokes all of them.
//
//	join-secret one
//	join-secret revoke
func (s *script) joinSecret(a args) string {
	if a.word(0) == "revoke" {
		return s.apply(command.KindJoinSecret, command.JoinSecret{Revoke: true})
	}
	return s.apply(command.KindJoinSecret, command.JoinSecret{Fingerprint: a.word(0)})
}

func (s *script) memberRemove(a args) string {
	return s.apply(command.KindMemberRemove, command.MemberRemove{Member: s.member(a.word(0)), SkipDrain: a.word(1) == "now",
		Finishes: a.has("leader"), Linger: a.has("linger"), Compromised: a.has("stolen"), Reason: a.get("reason", "")})
}

func (s *script) drain(a args) string {
	return s.apply(command.KindDrain, command.Drain{Member: s.member(a.word(0)), Undrain: a.word(1) == "stop",
		Linger: a.has("linger"), EndsLinger: a.word(1) == "end-linger"})
}

// handOver hands a member's messages over to others. after defaults to the
// member's current handover number.
//
//	hand-over m2 A B to=m1,m3 queue=db/DB1 after=3
func (s *script) handOver(a args) string {
	v := s.f.View()
	m, _ := v.Member(s.member(a.word(0)))
	v.Close()
	h := command.HandOver{Member: s.member(a.word(0)), IDs: s.idList(a.words[1:]), Number: m.HandOverNumber}
	if a.has("to") {
		h.To, h.Queue = s.memberList(a.get("to", "")), mail.QueueKey(a.get("queue", ""))
	}
	if a.has("after") {
		h.Number = uint64(s.int(a.get("after", "")))
	}
	return s.apply(command.KindHandOver, h)
}

// recovered recovers the cluster from one surviving member. The script must
// write the new Raft configuration first.
//
//	recover m3 generation=2
func (s *script) recovered(a args) string {
	return s.apply(command.KindRecover, command.Recover{Survivor: s.member(a.word(0)), Generation: uint64(s.int(a.get("generation", "2"))),
		CertainIndex: uint64(s.int(a.get("certain", "7"))), Reason: a.get("reason", "")})
}

// refounded restores the cluster under a new ID. The script must write the new
// Raft configuration first.
//
//	refound m7 id=b2 at=20
func (s *script) refounded(a args) string {
	return s.apply(command.KindRestore, command.Refound{Boundary: a.get("id", "b2"), Name: a.get("called", ""), CA: []byte("ca"), CAKey: []byte("key"),
		First: tables.Member{ID: s.member(a.word(0)), Name: a.word(0), Addr: "a"}, Index: uint64(s.int(a.get("at", "20"))), By: "op", Reason: a.get("reason", "")})
}

// contentLost declares the messages' content lost. With found, it reports that
// a member has the content after all.
//
//	content-lost A B [found=m2]
func (s *script) contentLost(a args) string {
	c := command.ContentLost{IDs: s.idList(a.words), Reason: a.get("reason", "")}
	if a.has("found") {
		c.FoundOn = s.member(a.get("found", ""))
	}
	return s.apply(command.KindContentLost, c)
}

// changeCA applies one step of a CA rotation.
//
//	ca rotate new was=old
//	ca use new
//	ca finish new now
func (s *script) changeCA(a args) string {
	c := command.CAChange{Op: ops.Op(a.word(0)), Pin: a.word(1), PreviousPin: a.get("was", ""), SkipWait: a.word(2) == "now"}
	if c.Op == ops.Rotate && c.Pin != "" {
		c.CA, c.CAKey = []byte("ca "+c.Pin), []byte("key "+c.Pin)
		c.Secrets = map[string][]byte{"": []byte("secret " + c.Pin)} // for every member that joined without key=
	}
	return s.apply(command.KindCA, c)
}

// changePeer adds, renews or removes a client.
//
//	client join c1 01 token=secret
//	client renew c1 02 was=01
//	client remove c1
func (s *script) changePeer(a args) string {
	c := command.PeerChange{Op: ops.Op(a.word(0)), Name: a.word(1), Serial: a.word(2), PreviousSerial: a.get("was", ""), SigningCA: a.get("signer", "")}
	c.Token[1] = a.get("token", "x")[0]
	c.Key, c.Compromised = a.get("key", ""), a.has("stolen")
	return s.apply(command.KindPeer, c)
}

func (s *script) configure(a args) string {
	set := map[string]string{}
	for _, p := range a.pairs {
		set[p[0]] = p[1]
	}
	return s.apply(command.KindConfigure, command.Configure{Set: set})
}

// directory adds or removes a directory entry.
//
//	directory domain NAME …
//	directory mailbox ADDRESS …
//	directory group …
//	directory remove KIND NAME
func (s *script) directory(a args) string {
	d := command.Directory{Force: a.has("force"), GroupsAsOf: uint64(s.int(a.get("groups-as-of", "0")))}
	word := func(i int) string { return a.word(i) }
	list := func(k string) []string {
		if a.get(k, "") == "" {
			return nil
		}
		return strings.Split(a.get(k, ""), ",")
	}
	switch word(0) {
	case "domain":
		x := directory.Domain{Name: word(1), Kind: directory.Accepted, Database: a.get("database", ""), AnyMailbox: a.get("any", "") == "true", Verify: a.get("verify", "") == "true"}
		if x.NextHop = directory.Addr(a.get("next-hop", "")); x.NextHop != "" {
			x.Kind = directory.Relay
		}
		if a.get("outgoing", "") == "true" {
			x.Kind = directory.Outgoing
		}
		for _, route := range list("sender-routes") {
			sender, hop, _ := strings.Cut(route, ">")
			x.SenderRoutes = append(x.SenderRoutes, directory.SenderRoute{Sender: sender, NextHop: directory.Addr(hop)})
		}
		d.Domains = append(d.Domains, x)
	case "mailbox":
		for _, address := range a.words[1:] {
			d.Mailboxes = append(d.Mailboxes, directory.Mailbox{Address: address, Database: a.get("database", "DB1"), Aliases: list("aliases")})
		}
	case "group":
		d.Groups = append(d.Groups, directory.Group{Address: word(1), Members: list("members")})
	case "remove":
		d.Remove = append(d.Remove, command.ObjectName{Kind: ops.Object(word(1)), Name: word(2)})
	default:
		s.fail("unknown directory object %q", word(0))
	}
	return s.apply(command.KindDirectory, d)
}

// nextHop adds or removes a next hop.
//
//	next-hop ADDRESS tls=verified credential=isp …
//	next-hop remove ADDRESS
func (s *script) nextHop(a args) string {
	if a.word(0) == "remove" {
		c := command.NextHops{Force: a.has("force")}
		for _, address := range a.words[1:] {
			c.Remove = append(c.Remove, directory.Addr(address))
		}
		return s.apply(command.KindNextHop, c)
	}
	h := directory.NextHop{Address: directory.Addr(a.word(0)), Credential: a.get("credential", ""), CA: a.get("ca", ""), TLSName: a.get("tls-name", "")}
	if err := h.TLS.UnmarshalText([]byte(a.get("tls", ""))); err != nil {
		s.fail("%v", err)
	}
	return s.apply(command.KindNextHop, command.NextHops{Put: []directory.NextHop{h}})
}

// groupOf creates a group with numbered members, here u1@ to u2500@ plus x@y:
//
//	group-of big@example.test from=1 to=2500 also=x@y
func (s *script) groupOf(a args) string {
	g := directory.Group{Address: a.word(0)}
	for n := s.int(a.get("from", "1")); n <= s.int(a.get("to", "1")); n++ {
		g.Members = append(g.Members, fmt.Sprintf("u%d@example.test", n))
	}
	if also := a.get("also", ""); also != "" {
		g.Members = append(g.Members, strings.Split(also, ",")...)
	}
	return s.apply(command.KindDirectory, command.Directory{Groups: []directory.Group{g}})
}

// database applies a DatabaseChange. Copies are given as NAME=ADDRESS, and
// settings such as lag apply to all of them. Times in a report are relative to
// now. Copies to suspend are listed by name alone.
//
//	database put DB2 a=maildir:/x b=lmtp://host:24 lag=2h
//	database report DB2 b=-1h
func (s *script) database(a args) string {
	c := command.DatabaseChange{Op: ops.Op(a.word(0)), Name: a.word(1), By: a.get("by", ""), Reason: a.get("reason", "")}
	if a.has("verify") {
		c.Verify = new(a.get("verify", "") == "true")
	}
	c.RemoveCopies = strings.FieldsFunc(a.get("remove", ""), func(r rune) bool { return r == ',' })
	c.From = a.get("from", "")
	all := tables.Copy{Lag: s.millis(a, "lag"), Slack: s.millis(a, "slack"), Site: a.get("site", ""), Live: a.has("live"), Preference: s.int(a.get("preference", "0"))}
	if a.has("data-through") {
		all.DataThrough = s.now.Add(s.span(a.get("data-through", "")))
	}
	for _, w := range a.words[min(2, len(a.words)):] {
		c.Copies = append(c.Copies, tables.Copy{Name: w})
	}
	for _, p := range a.pairs {
		x := all
		switch p[0] {
		case "lag", "slack", "site", "live", "preference", "data-through", "from", "by", "reason", "verify", "remove",
			"healthy", "except", "disabled", "delimiters", "names", "damage", "wait", "compared":
			continue
		}
		if x.Name, x.Addr = p[0], directory.Addr(p[1]); c.Op == "report" {
			x.DataThrough, x.Addr = s.now.Add(s.span(p[1])), ""
		}
		c.Copies = append(c.Copies, x)
	}
	c.Run.Damage = tables.Damage(a.get("damage", ""))
	c.Wait = s.millis(a, "wait")
	if a.has("compared") {
		s.addCompared(&c, a)
	}
	if a.has("healthy") {
		s.addExceptions(&c, a)
	}
	return s.apply(command.KindDatabase, c)
}

// addCompared parses compared=anna@x:-1m,bob@x:0s and marks the report as the
// response to the pending switchover.
func (s *script) addCompared(c *command.DatabaseChange, a args) {
	v := s.f.View()
	defer v.Close()
	d, _ := v.Database(c.Name)
	c.Run.SupportsSwitchover, c.Run.Switchover, c.Compared = true, d.SwitchoverDeadline, &tables.Compared{}

	for text := range strings.SplitSeq(a.get("compared", ""), ",") {
		name, age, _ := strings.Cut(text, ":")
		c.Compared.Mailboxes = append(c.Compared.Mailboxes, tables.ComparedMailbox{Mailbox: name, After: s.now.Add(s.span(age))})
	}
}

// addExceptions parses these arguments:
//
//	healthy=bob@x,carl@x except=anna@x:-1h,new@x disabled=1 delimiters=+ names=lower,short,unknown
//
// An exception without a time has an unknown data-through time. healthy=same
// sends only the stored set's digest, and healthy=other sends a digest that
// doesn't match.
func (s *script) addExceptions(c *command.DatabaseChange, a args) {
	names := a.get("names", "")
	c.Exceptions = &tables.Exceptions{Earliest: s.now, Disabled: s.int(a.get("disabled", "0")), Naming: mail.Naming{
		Delimiters:  a.get("delimiters", ""),
		IsLowerCase: strings.Contains(names, "lower"),
		DropsDomain: strings.Contains(names, "short"),
		IsUnknown:   strings.Contains(names, "unknown"),
	}}
	for text := range strings.SplitSeq(a.get("except", ""), ",") {
		name, age, hasTime := strings.Cut(text, ":")
		m := tables.Exception{Mailbox: name}
		if hasTime {
			m.Through = s.now.Add(s.span(age))
		}
		c.Exceptions.Count++
		c.Exceptions.Earliest = min(c.Exceptions.Earliest, m.Through)
		c.Exceptions.Named = append(c.Exceptions.Named, m)
	}

	switch healthy := a.get("healthy", ""); healthy {
	case "same":
		v := s.f.View()
		defer v.Close()
		c.HealthyDigest = v.HealthyMailboxes(c.Name, c.Copies[0].Name).Digest()
	case "other":
		c.HealthyDigest = 1
	default:
		c.Healthy = tables.NewNameSet(strings.Split(healthy, ",")...)
		c.HealthyDigest = c.Healthy.Digest()
	}
}

// request adds a resubmit request, or changes one by number. Times are relative
// to now, and a database of "-" means none.
//
//	request add DB1 start=-1h end=0s …
//	request suspend 7
func (s *script) request(a args) string {
	if a.word(0) != "add" {
		return s.apply(command.KindRequestChange, command.RequestChange{Op: ops.Op(a.word(0)), Request: uint64(s.int(a.word(1))),
			ByBackPressure: a.word(2) == "auto", Dismiss: a.word(2) == "dismiss", Reason: a.get("reason", ""), By: a.get("by", "")})
	}
	recipients := strings.Fields(strings.ReplaceAll(a.get("recipient", ""), ",", " "))
	c := command.RequestAdd{Database: strings.TrimPrefix(a.word(1), "-"), Recipients: recipients,
		Sender: a.get("sender", ""), MessageID: a.get("message-id", ""),
		ResubmitTo: a.get("to", ""), Unresponsive: a.get("unresponsive", ""), Correlation: a.get("correlation", ""), Rate: s.int(a.get("rate", "0")),
		AllowDuplicates: a.word(2) == "again", OwnMail: a.word(2) == "own-mail", Bounced: a.word(2) == "returned", Reason: a.get("reason", ""), By: a.get("by", "")}
	c.Unrestored = uint64(s.int(a.get("unrestored", "0")))
	if a.has("ids") {
		c.IDs = s.idList(strings.Split(a.get("ids", ""), ","))
	}
	if a.has("start") {
		c.Start = s.now.Add(s.span(a.get("start", "")))
	}
	if a.has("end") {
		c.End = s.now.Add(s.span(a.get("end", "")))
	}
	answer := s.do(command.KindRequestAdd, c)
	if answer.Rejected != nil {
		return s.show(answer)
	}
	return "request " + answer.Text
}

func (s *script) millis(a args, name string) mail.Duration {
	return mail.Duration(s.span(a.get(name, "0")).Milliseconds())
}

// activate activates a copy. from defaults to the active copy and its
// activation number.
//
//	activate DB1 b auto from=a/1 through=-1h term=1
func (s *script) activate(a args) string {
	v := s.f.View()
	d, _ := v.Database(a.word(0))
	v.Close()
	from, n, _ := strings.Cut(a.get("from", fmt.Sprintf("%s/%d", d.Active, d.Activation)), "/")
	c := command.Activate{Database: a.word(0), Copy: a.word(1), From: from, Activation: uint64(s.int(n)), Auto: a.word(2) == "auto",
		Term: uint64(s.int(a.get("term", fmt.Sprint(s.term)))), Reason: a.get("reason", ""), By: a.get("by", "")}
	if a.has("through") {
		c.DataThrough = s.now.Add(s.span(a.get("through", "")))
	}
	return s.apply(command.KindActivate, c)
}

// health records the health of a database's copies. term and addr default to
// their current values.
//
//	health DB1 a=healthy b=dead text=… term=1 addr=…
func (s *script) health(a args) string {
	v := s.f.View()
	d, _ := v.Database(a.word(0))
	v.Close()
	h := command.Health{Term: uint64(s.int(a.get("term", fmt.Sprint(s.term))))}
	for _, p := range a.pairs {
		if p[1] != "healthy" && p[1] != "dead" {
			continue
		}
		x := command.CopyHealth{Database: a.word(0), Copy: p[0], Addr: directory.Addr(a.get("addr", "")), Healthy: p[1] == "healthy", Text: a.get("text", "")}
		if c := d.Copy(p[0]); c != nil && x.Addr == "" {
			x.Addr = c.Addr
		}
		h.Copies = append(h.Copies, x)
	}
	return s.apply(command.KindHealth, h)
}

// flap reports a copy's health the given number of times, alternating between
// healthy and dead.
//
//	flap DB1 b times=9
func (s *script) flap(a args) string {
	for i := range s.int(a.get("times", "1")) {
		s.now = s.now.Add(time.Second)
		word := []string{"healthy", "dead"}[i%2]
		s.health(args{words: a.words, pairs: [][2]string{{a.word(1), word}}})
	}
	return ""
}

// resubmit advances a resubmit request by one batch.
//
//	resubmit 7 rows=10 silent=m1,m2
func (s *script) resubmit(a args) string {
	return s.apply(command.KindAdvance, command.Advance{
		Request:      uint64(s.int(a.word(0))),
		Rows:         s.int(a.get("rows", "64")),
		Unresponsive: s.memberList(a.get("silent", "")),
	})
}

func (s *script) queue(a args) string {
	return s.apply(command.KindQueue, command.QueueChange{Key: mail.QueueKey(a.word(1)), Suspend: a.word(0) == "suspend", Reason: a.get("reason", ""), By: a.get("by", "")})
}

func (s *script) message(a args) string {
	return s.apply(command.KindMessage, command.MessageChange{Op: ops.Op(a.word(0)), IDs: s.idList(a.words[1:]), Reason: a.get("reason", ""), By: a.get("by", ""),
		Database: a.get("database", ""), To: a.get("to", ""), Queue: mail.QueueKey(a.get("queue", "")), Text: a.get("text", ""),
		Recipients: strings.Fields(strings.ReplaceAll(a.get("recipients", ""), ",", " "))})
}

// mark applies a Mark and compares the resulting hash with one computed
// directly from the rows.
func (s *script) mark(args) string {
	a := s.must(command.KindMark, command.Mark{})
	hash := s.f.HashAt(a.Index)
	if hash == nil {
		return "no hash"
	}
	<-hash.Done
	if hash.Sum != s.hash() {
		return "another hash"
	}
	return "hash of the state"
}

func (s *script) restart(args) string {
	s.close()
	s.open(s.fs)
	return ""
}

// crashed simulates a crash that may lose unsynced writes, then replays the log.
func (s *script) crashed(args) string {
	rng := rand.New(rand.NewPCG(2, uint64(len(s.log))))
	want := s.hash()
	s.replay(s.log[s.crash(rng):], 3, rng)
	if s.hash() != want {
		return "another state"
	}
	return "same state"
}

// installed installs the state on a second machine as a snapshot, and continues
// the script there.
func (s *script) installed(args) string {
	want := s.hash()
	to := newMachine(s.t)
	s.install(to)
	if to.hash() != want {
		return "another state"
	}
	to.log, to.now = s.log, s.now
	s.machine = to
	return "same state"
}
