package fsm

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

var (
	goldenID  = mail.NewID(begin, 4711, 2)
	goldenSub = mail.Submission{
		Content: mail.Content{ID: mail.ContentID{1, 2, 15: 16}, Size: 150 << 20, Sum: 1<<63 + 5, NotAfter: begin.Add(10 * time.Minute)},
		Envelope: mail.Envelope{ReversePath: "s@example.org", Recipients: []string{"a@example.test", `"b c"@example.test`},
			EightBit: true, UTF8: true},
		Trace:   mail.Trace{Helo: "client", Name: "client.example", Address: "192.0.2.1", By: "m1.example", Protocol: "ESMTPS", Session: "s1"},
		Fields:  mail.Fields{MessageID: "<1@example.org>", Date: "Thu, 1 Jan 2026 10:00:00 +0000", Subject: "Gr\xfc\xdfe"},
		Primary: m1, Holders: []mail.MemberID{m1, 1<<64 - 1},
	}
	goldenFiltered = func() mail.Submission {
		s := goldenSub
		s.Overlay = &mail.Overlay{SizeDelta: 12, Added: "Subject: \xfc\r\n"}
		s.Quarantine, s.Filtered = "virus", []string{"rspamd: 3 header changes", "clamav: quarantine"}
		return s
	}()
	goldenMember = tables.Member{ID: m2, Name: "m2", Site: "west", Addr: "192.0.2.2:8025", SMTP: "192.0.2.2:25", Host: "m2.example", Serial: "1f"}
)

// golden has a sample body for every command kind, with all its fields set.
var golden = map[command.Kind]struct {
	name string
	body any
}{
	command.KindTermStart: {"term-start", command.TermStart{Term: 7, Leader: m3}},
	command.KindTick:      {"tick", command.Tick{Complete: []command.Complete{{Member: m1, Index: 9}, {Member: m2, Index: 8}}}},
	command.KindAccept:    {"accept", command.Accept{Submission: goldenSub}},
	command.KindWithdraw:  {"withdraw", command.Withdraw{Content: goldenSub.Content.ID}},
	command.KindReport: {"report", command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: goldenID, Bounce: &goldenSub, Outcomes: []mail.Outcome{
		{Recipient: 1, Result: mail.Deferred, Reply: mail.Reply{Code: 451, Enhanced: "4.2.0", Text: "later"}, Remote: "host", Copy: "a",
			Activation: 3, Next: begin.Add(time.Hour), Duplicate: true, Took: 12},
		{Recipient: 2, Result: mail.Failed, Reply: mail.Reply{Code: 550}}}}}}},
	command.KindDiscard:    {"discard", command.Discard{Member: m2, IDs: []mail.ID{goldenID}}},
	command.KindExpire:     {"expire", command.Limit{Rows: 500}},
	command.KindMemberAdd:  {"member-add", command.MemberAdd{Member: goldenMember, Token: [32]byte{1, 31: 2}}},
	command.KindMemberDown: {"member-down", command.MemberChange{Member: m1, Term: 7}},
	command.KindMemberUp:   {"member-up", command.MemberChange{Member: m1, Addr: "192.0.2.1:8025", SMTP: "192.0.2.1:25", Host: "m1.example", Site: "east"}},
	command.KindTakeover:   {"takeover", command.MemberChange{Member: m1, Rows: 250}},
	command.KindProtect:    {"protect", command.Limit{Rows: 250}},
	command.KindExpand:     {"expand", command.Expand{ID: goldenID}},
	command.KindConfigure:  {"configure", command.Configure{Set: map[string]string{"min-voters": "3", "commit-timeout": "", "failover-after": "3s"}, Reason: "test"}},
	command.KindDirectory: {"directory", command.Directory{
		Domains: []directory.Domain{{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"},
			{Name: "*", Kind: directory.Relay, NextHop: "smtp://hop.example:25"}},
		Mailboxes: []directory.Mailbox{{Address: "a@example.test", Database: "DB1", Aliases: []string{"b@example.test"}}},
		Groups:    []directory.Group{{Address: "g@example.test", Members: []string{"a@example.test"}}},
		Remove:    []command.ObjectName{{Kind: "domain", Name: "old.example"}}}},
	command.KindNextHop: {"next-hop", command.NextHops{Put: []directory.NextHop{{Address: "smtp://hop.example:587", TLS: directory.TLSVerified,
		CA: "-----BEGIN CERTIFICATE-----", TLSName: "mail.example", Credential: "isp"}}, Remove: []directory.Addr{"mx:old.example"}}},
	command.KindDatabase: {"database", command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "lmtp://host:24", Site: "west",
		Lag: 3_600_000, Preference: 2, Slack: 60_000, DataThrough: begin, Live: true}}}},
	command.KindToken:        {"token", command.TokenAdd{Hash: [32]byte{9}, Role: "member", Until: begin, Uses: 3}},
	command.KindQueue:        {"queue", command.QueueChange{Key: "db/DB1", Suspend: true, Reason: "full", By: "op"}},
	command.KindMessage:      {"message", command.MessageChange{Op: "delete", IDs: []mail.ID{goldenID}, Reason: "spam", By: "op"}},
	command.KindMemberRemove: {"member-remove", command.MemberRemove{Member: m2, SkipDrain: true, By: "op", Reason: "sold"}},
	command.KindDrain:        {"drain", command.Drain{Member: m2, Undrain: true, By: "op", Reason: "disk"}},
	command.KindMemberCert:   {"member-cert", command.MemberCert{Member: m2, Serial: "4f"}},
	command.KindMemberSet:    {"member-set", command.MemberSet{Member: m2, Addr: "192.0.2.9:8025", By: "op", Reason: "moved"}},
	command.KindHandOver:     {"hand-over", command.HandOver{Member: m2, IDs: []mail.ID{goldenID}, Number: 3}},
	command.KindActivate:     {"activate", command.Activate{Database: "DB1", Copy: "b", DataThrough: begin, From: "a", Activation: 3, Auto: true, Term: 7, Reason: "dead", By: "op"}},
	command.KindHealth: {"health", command.Health{Term: 7, Copies: []command.CopyHealth{{Database: "DB1", Copy: "a", Addr: "lmtp://host:24", Healthy: true},
		{Database: "DB1", Copy: "b", Addr: "lmtp://other:24", Text: "no answer"}}}},
	command.KindServer: {"server", command.ServerReport{Database: "DB1", Copy: "a", Member: m2, Report: tables.ServerReport{
		Findings: []tables.Finding{{Kind: tables.FindingPostfixDown, Detail: "port 25"}}, Users: tables.UsersFailed, UsersError: "no database",
		DiskFree: 5, DiskTotal: 9, Queued: 3, HasPostfix: true, Unmirrored: 2, IsMirrorOff: true,
		Comparison: &tables.Comparison{At: begin, Count: 2, First: []string{"user a"}}}}},
	command.KindRequestAdd: {"request-add", command.RequestAdd{Database: "DB1", Recipients: []string{"a@example.test"},
		Sender: "<>", MessageID: "<1@example.org>", Start: begin, End: begin.Add(time.Hour), ResubmitTo: "b@example.test",
		Unresponsive: "m2", Correlation: "ticket 7", Rate: 50, AllowDuplicates: true, Reason: "restored", By: "op"}},
	command.KindAdvance:       {"advance", command.Advance{Request: 7, Rows: 64}},
	command.KindRequestChange: {"request-change", command.RequestChange{Op: "suspend", Request: 7, ByBackPressure: true, Reason: "disk", By: "op"}},
	command.KindRecover:       {"recover", command.Recover{Generation: 2, Survivor: m3, CertainIndex: 4700, By: "op", Reason: "fire"}},
	command.KindContentLost:   {"content-lost", command.ContentLost{IDs: []mail.ID{goldenID}, FoundOn: m2, By: "op", Reason: "fire"}},
	command.KindCA:            {"ca", command.CAChange{Op: ops.Rotate, Pin: "new", CA: []byte{1}, CAKey: []byte{2}, PreviousPin: "old", SkipWait: true, By: "op", Reason: "stolen"}},
	command.KindDelays:        {"delays", command.Delays{IDs: []mail.ID{goldenID}}},
	command.KindRestore:       {"refound", command.Refound{Boundary: "b2", Name: "other", CA: []byte{1}, CAKey: []byte{2}, First: goldenMember, Index: 4700, By: "op", Reason: "fire"}},
	command.KindPeer:          {"peer", command.PeerChange{Op: ops.Join, Name: "c1", Serial: "4f", PreviousSerial: "3e", SigningCA: "old", Token: [32]byte{1, 31: 2}, By: "op", Reason: "new"}},
	command.KindUseFormat:     {"use-format", command.UseFormat{Format: 2}},
	command.KindReroute:       {"reroute", command.Reroute{IDs: []mail.ID{goldenID}}},
	command.KindRecipients: {"recipients", command.RecipientAnswers{Answers: []command.RecipientAnswer{{Address: "a@example.test"},
		{Address: "b@example.test", Rejection: "550 5.1.1 unknown"}}, Flush: []string{"c@example.test"}, By: "op", Reason: "moved"}},
	command.KindRollback: {"rollback", command.Rollback{From: begin, By: "op", Reason: "images"}},
	command.KindMailCounts: {"mail-counts", command.MailCounts{Counts: []tables.MailCount{
		{Minute: begin, Nonce: 7, Accepted: 1, Rejected: 2, Delivered: 3, Deferred: 4, Queue: 5, HasQueue: true}}}},
	command.KindSettingsFile: {"settings-file", command.SettingsFile{IfRevision: 2, Content: []byte("{}"),
		Steps: []command.Step{{Kind: command.KindDirectory, Body: []byte{0xa0}}}}},
	command.KindJoinSecret: {"join-secret", command.JoinSecret{Fingerprint: "0123456789abcdef", Revoke: true}},
	command.KindReadmit:    {"readmit", command.Readmit{Name: "m2", By: "op"}},
	command.KindPurge:      {"purge", command.Purge{IDs: []mail.ID{goldenID}}},
	command.KindMark:       {"mark", command.Mark{}},
	command.KindSalvage: {"salvage", command.Salvage{Term: tables.Term{Term: 7, Begin: 790, Nonce: 5}, From: 800, End: 900,
		Messages: []tables.Stranded{{ID: goldenID, Recipients: []int{0, 2}}}}},
	command.KindCreate: {"found", command.Found{Boundary: "b1", Name: "test", CA: []byte{1}, CAKey: []byte{2}, First: goldenMember,
		Set: map[string]string{"min-voters": "1", "failover-after": "3s"}}},
}

// extended has sample bodies for kinds that gained fields later. Their original
// encodings are in golden.
var extended = []struct {
	kind command.Kind
	name string
	body any
}{
	{command.KindAccept, "accept-filtered", command.Accept{Submission: goldenFiltered}},
	{command.KindAccept, "accept-omit", command.Accept{Submission: mail.Submission{Content: goldenSub.Content, Primary: m1, Holders: goldenSub.Holders,
		Overlay: &mail.Overlay{SizeDelta: -24, Omit: []string{"Return-Path", "Bcc"}}}}},
	{command.KindDatabase, "database-verify", command.DatabaseChange{Op: "put", Name: "DB1", Verify: new(true), TestMailbox: new(""), RemoveCopies: []string{"c"}}},
	{command.KindDirectory, "directory-verify", command.Directory{Domains: []directory.Domain{{Name: "example.test", Kind: directory.Accepted, Database: "DB1", Verify: true}}}},
	{command.KindDatabase, "database-report", command.DatabaseChange{Op: "report", Name: "DB1", Copies: []tables.Copy{{Name: "b", DataThrough: begin}}, By: "op", Reason: "backup"}},
	{command.KindAccept, "accept-relay", command.Accept{Submission: mail.Submission{Content: goldenSub.Content, Primary: m1, Holders: goldenSub.Holders,
		Envelope: mail.Envelope{ReversePath: "s@example.org", Recipients: []string{"a@elsewhere.example"}, Relay: true},
		Trace:    mail.Trace{Address: "192.0.2.1", By: "m1.example", Protocol: "ESMTPSA", User: "s@example.org"}}}},
	{command.KindReport, "report-told", command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: goldenID, StatusDSN: &goldenSub, Notified: []mail.DSNEvent{{Recipient: 3, Event: mail.NotifyDelay}, {Recipient: 1}},
		Outcomes: []mail.Outcome{{Recipient: 1, Result: mail.Relayed, NotifiesSender: true}}}}}},
	{command.KindReport, "report-tls", command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: goldenID,
		Outcomes: []mail.Outcome{{Recipient: 1, Result: mail.Relayed, TLS: "TLSv1.3 TLS_AES_128_GCM_SHA256"}}}}}},
	{command.KindReport, "report-queue", command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: goldenID,
		Outcomes: []mail.Outcome{{Recipient: 1, Result: mail.Delivered, Queue: "db/DB1"}}}}}},
	{command.KindMessage, "message-redirect", command.MessageChange{Op: "redirect", IDs: []mail.ID{goldenID}, Reason: "moved", By: "op", Database: "DB2", To: "b@example.test"}},
	{command.KindMessage, "message-redirect-one", command.MessageChange{Op: "redirect", IDs: []mail.ID{goldenID}, To: "b@example.test", Recipients: []string{"a@example.test"}}},
	{command.KindMessage, "message-retry-queue", command.MessageChange{Op: "retry", IDs: []mail.ID{goldenID}, Queue: "db/DB1"}},
	{command.KindReport, "report-fault", command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: goldenID, Fault: &mail.Fault{Count: 1, Text: "internal error"}}}}},
	{command.KindAccept, "accept-salvaged", command.Accept{Submission: goldenSub, Salvages: &command.StrandedID{Term: tables.Term{Term: 7, Begin: 790, Nonce: 5}, ID: goldenID}}},
	{command.KindAccept, "accept-dsn", command.Accept{Submission: goldenWithDSN()}},
	{command.KindMemberAdd, "member-add-expected", command.MemberAdd{Member: goldenMember,
		Expected: &command.ExpectedMember{Fingerprint: "0123456789abcdef", Replace: m1, Witness: true}}},
	{command.KindCreate, "found-format", command.Found{Boundary: "b1", Name: "test", CA: []byte{1}, CAKey: []byte{2}, First: goldenMember, Format: 2}},
	{command.KindToken, "token-reason", command.TokenAdd{Hash: [32]byte{9}, Role: "member", Until: begin, Uses: 3, By: "op", Reason: "new host"}},
}

// goldenWithDSN returns goldenSub with DSN parameters added.
func goldenWithDSN() mail.Submission {
	s := goldenSub
	s.Envelope.EnvelopeID, s.Envelope.Return = "QQ314159", mail.ReturnHeaders
	s.Envelope.DSNParams = []mail.DSNParams{{}, {Notify: mail.NotifySuccess | mail.NotifyDelay, ORCPT: "rfc822;bob@example.org"}}
	return s
}

// These encodings exist in logs and on disks, so they must always decode to the
// same values and match what we write today. For a new version of a body, add a
// file and keep the old one.
func TestGoldenEncodings(t *testing.T) {
	for kind := range handlers {
		g, ok := golden[kind]
		if !ok {
			t.Errorf("kind %d has no golden encoding", kind)
			continue
		}
		checkGolden(t, kind, g.name, g.body)
	}
	for _, g := range extended {
		checkGolden(t, g.kind, g.name, g.body)
	}
}

// An administrator's audit record is stored alongside the command's body and
// doesn't change how the body is encoded.
func TestGoldenRecord(t *testing.T) {
	r := command.Record{Nonce: 1<<64 - 1, By: "op", Reason: "test", Omitted: 3, Changes: []tables.BoundaryEvent{
		{Object: "parameter", Name: "min-voters", Action: "set", From: "3", To: "1", Kind: tables.BoundaryTakeover, Count: 7, By: "ann", Reason: "tests"}}}
	body := command.Limit{Rows: 500}
	encodeGolden(t, command.KindExpire, "recorded", command.Recorded{Command: body, Record: r})
	e := readGolden(t, "../testdata/entries/recorded-v1.hex")
	got, err := command.DecodeRecord(e)
	if err != nil || !reflect.DeepEqual(*got, r) {
		t.Errorf("decoded as\n%+v, want\n%+v (%v)", got, r, err)
	}
	k, at, b, err := command.ParseHeader(e)
	var c command.Limit
	if err != nil || k != command.KindExpire || at != begin || tables.Dec.Unmarshal(b, &c) != nil || c != body {
		t.Errorf("decoded the wrong command: kind %d at %v, body %+v, error %v", k, at, c, err)
	}
}

func checkGolden(t *testing.T, kind command.Kind, name string, body any) {
	t.Helper()
	want := encodeGolden(t, kind, name, body)
	k, at, b, err := command.ParseHeader(want)
	if err != nil || k != kind || at != begin {
		t.Errorf("%s: wrong header: kind %d at %v, error %v", name, k, at, err)
	}
	got := reflect.New(reflect.TypeOf(body))
	if err := tables.Dec.Unmarshal(b, got.Interface()); err != nil || !reflect.DeepEqual(got.Elem().Interface(), body) {
		t.Errorf("%s: decoded as\n%+v, want\n%+v (%v)", name, got.Elem().Interface(), body, err)
	}
}

// encodeGolden checks a command's encoding against its golden file and returns
// the entry from that file.
func encodeGolden(t *testing.T, kind command.Kind, name string, body any) []byte {
	t.Helper()
	e, err := command.Encode(kind, body)
	if err != nil {
		t.Fatal(err)
	}
	command.SetTimestamp(e, begin)
	file := filepath.Join("../testdata/entries", name+"-v1.hex")
	if _, err := os.Stat(file); *rewrite && os.IsNotExist(err) {
		if err := os.WriteFile(file, []byte(hex.EncodeToString(e)+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want := readGolden(t, file)
	if !bytes.Equal(e, want) {
		t.Errorf("%s: encoded as\n%x, want the golden encoding\n%x", name, e, want)
	}
	return want
}

// It must be safe to apply an old entry to any state.
func TestGoldenEntriesApply(t *testing.T) {
	files, _ := filepath.Glob("../testdata/entries/*.hex")
	if len(files) < len(handlers) {
		t.Fatalf("only %d golden files for %d kinds", len(files), len(handlers))
	}
	for _, prepared := range []bool{false, true} {
		m := newMachine(t)
		if prepared {
			m.boundary()
		}
		for _, file := range files {
			m.apply(readGolden(t, file))
			m.check()
		}
	}
}

func readGolden(t testing.TB, file string) []byte {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	b, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(fmt.Errorf("%s: %w", file, err))
	}
	return b
}
