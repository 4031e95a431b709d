package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/tracker"
	"mailraft/store/tracking"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// Tracking measures how the size and the speed of tracking records depend on their number.
type Tracking struct {
	Dir    string
	Counts []int // numbers of records, in ascending order
	Out    io.Writer

	rng      *rand.Rand
	words    []string
	word     *rand.Zipf // few words and hosts are frequent
	host     *rand.Zipf
	searches []search
	results  Growth // for its table
}

// search is a search for the newest records.
type search struct {
	name  string
	terms [][]string
	id    mail.ID // if it is not zero, the search also reads the record with this ID
}

const (
	wordsCount   = 20_000
	trackedDays  = 30
	busyShare    = 20 // one of so many messages is to the same address
	searchRounds = 5
)

// Report writes records, searches them, and writes the results to a file.
func (t *Tracking) Report(ctx context.Context, file string) (err error) {
	t.rng = rand.New(rand.NewPCG(1, 1))
	for range wordsCount {
		word := make([]byte, 3+t.rng.IntN(7))
		for i := range word {
			word[i] = byte('a' + min(t.rng.IntN(26), t.rng.IntN(26)))
		}
		t.words = append(t.words, string(word))
	}
	t.word, t.host = rand.NewZipf(t.rng, 1.1, 5, wordsCount-1), rand.NewZipf(t.rng, 1.2, 3, wordsCount-1)
	t.results = Growth{Held: t.Counts, Plan: Plan{Out: t.Out}}
	dir, err := os.MkdirTemp(t.Dir, "mailraft-tracking-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	for i, n := range t.Counts {
		fmt.Fprintf(t.Out, "%d records\n", n)
		from := 0
		if i > 0 {
			from = t.Counts[i-1]
		}
		if err := t.write(ctx, dir, from, n); err != nil {
			return err
		}
		if err := t.search(dir); err != nil {
			return err
		}
		t.results.Held = t.Counts[:i+1]
		if err := t.writePage(file); err != nil {
			return err
		}
	}
	return nil
}

// writePage writes the results so far.
func (t *Tracking) writePage(file string) error {
	out, err := os.Create(file)
	if err != nil {
		return fmt.Errorf("write the page: %w", err)
	}
	fmt.Fprintf(out, `# Benchmarks: tracking records

This page shows how much space the [tracking records](../docs/operations/monitoring.md#find-a-users-mail) need,
and how long a member takes to find the newest 50 records.
`+"`mailraft-lab bench tracking`"+` writes it. One of %d messages is to the same address.
Each search is the first one after a start, without cached files, and its time is the median of %d.
The largest number of records is from %d days, and the smaller ones are from the first of these days.

%s, %s.

| | |`, busyShare, searchRounds, trackedDays, machine(cmp.Or(t.Dir, os.TempDir())), time.Now().UTC().Format(time.DateOnly))
	t.results.writeTable(out, "records")
	return out.Close()
}

// write adds records until there are n.
func (t *Tracking) write(ctx context.Context, dir string, from, n int) error {
	s, err := tracking.Open(vfs.Default, dir, hclog.NewNullLogger())
	if err != nil {
		return err
	}
	defer s.Close()
	began := time.Now()
	var batch []tracking.Record
	for i := from; i < n && ctx.Err() == nil; i++ {
		r, err := tracker.NewRecord(t.message(i, t.Counts[len(t.Counts)-1]), true)
		if err != nil {
			return err
		}
		if t.searches == nil {
			t.chooseSearches(r)
		}
		if batch = append(batch, r); len(batch) == 200 || i == n-1 {
			if err := s.Write(batch, []byte{}); err != nil {
				return err
			}
			batch = batch[:0]
		}
	}
	t.results.note("time to record a message", "µs", false, float64(time.Since(began).Microseconds())/float64(n-from))
	if err := s.Flush(); err != nil {
		return err
	}
	t.results.note("space for a record with its indexes", "bytes", false, float64(dirSize(dir))/float64(n))
	return ctx.Err()
}

// message returns the i-th of n messages, which were accepted in trackedDays days.
func (t *Tracking) message(i, n int) *tables.Message {
	at := mail.At(time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC)).Add(time.Duration(i) * (trackedDays * 24 * time.Hour / time.Duration(n)))
	word := func() string { return t.words[t.word.Uint64()] }
	domain := t.words[t.host.Uint64()] + ".example"
	to := fmt.Sprintf("user%d@example.org", t.rng.IntN(100_000))
	if t.rng.IntN(busyShare) == 0 {
		to = "busy@example.org"
	}
	subject := make([]string, 2+t.rng.IntN(8))
	for i := range subject {
		subject[i] = word()
	}
	owner := mail.MemberID(t.rng.IntN(3) + 1)
	saved := &mail.Reply{Code: 250, Enhanced: "2.0.0", Text: fmt.Sprintf("<%s> %x Saved", to, t.rng.Uint64())}
	return &tables.Message{
		ID:       mail.NewID(at, uint64(3*i+1000), 0),
		Accepted: at,
		Finished: at.Add(300 * time.Millisecond),
		Status:   tables.StatusAcknowledged,
		Primary:  owner,
		Content:  mail.Content{Size: int64(t.rng.IntN(100_000))},
		Envelope: mail.Envelope{ReversePath: word() + "." + word() + "@" + domain, Recipients: []string{to}},
		Trace: mail.Trace{
			Address:  fmt.Sprintf("198.51.100.%d", t.host.Uint64()%250),
			Name:     "mail." + domain,
			Protocol: "ESMTPS",
			Session:  fmt.Sprintf("%x", t.rng.Uint64()),
		},
		Fields: mail.Fields{
			MessageID: fmt.Sprintf("<%x.%x@%s>", t.rng.Uint64(), t.rng.Uint32(), domain),
			Subject:   strings.Join(subject, " "),
		},
		Recipients: []tables.Recipient{{
			Address:    to,
			Database:   "DB1",
			State:      tables.Delivered,
			Done:       at.Add(300 * time.Millisecond),
			Attempts:   1,
			Copy:       "a",
			Activation: 1,
			Remote:     "192.0.2.31:24",
			Reply:      saved,
		}},
		Events: []tables.Event{
			{Kind: tables.EventReceive, At: at, Member: owner},
			{Kind: tables.EventRedirect, At: at, Member: owner},
			{Kind: tables.EventShadow, At: at, Member: owner%3 + 1},
			{Kind: tables.EventDeliver, At: at.Add(300 * time.Millisecond), Member: owner, Recipient: to, Text: saved.String()},
			{Kind: tables.EventDiscard, At: at.Add(5 * time.Second), Member: owner%3 + 1},
		},
	}
}

// chooseSearches sets the searches. r is one of the oldest records, so that all days are searched for it.
func (t *Tracking) chooseSearches(r tracking.Record) {
	rare := func(kind string) [][]string {
		for _, term := range r.Terms {
			if strings.HasPrefix(term, kind) {
				return [][]string{{term}}
			}
		}
		return nil
	}
	frequent := []string{"w:" + t.words[0]}
	t.searches = []search{
		{name: "address of one in 20 messages", terms: [][]string{{"r:busy@example.org"}}},
		{name: "address with few messages", terms: rare("s:")},
		{name: "Message-ID", terms: rare("m:")},
		{name: "queue ID", terms: [][]string{{"g:" + r.ID.String()}}, id: r.ID}, // its resubmissions, and the message itself
		{name: "frequent word", terms: [][]string{frequent}},
		{name: "two frequent words and an address", terms: [][]string{frequent, {"w:" + t.words[1]}, {"r:busy@example.org"}}},
		{name: "word that no subject has", terms: [][]string{{"w:none"}}},
	}
}

// search measures each search several times.
func (t *Tracking) search(dir string) error {
	for _, x := range t.searches {
		var times []float64
		for range searchRounds {
			took, err := searchCold(dir, x)
			if err != nil {
				return err
			}
			times = append(times, ms(took))
		}
		t.results.note(x.name, "ms", false, median(times))
	}
	return nil
}

// searchCold returns the time of a search after the file cache was dropped and the store was opened.
func searchCold(dir string, x search) (time.Duration, error) {
	if err := os.WriteFile("/proc/sys/vm/drop_caches", []byte("3"), 0); err != nil {
		return 0, fmt.Errorf("drop cached files: %w", err)
	}
	s, err := tracking.Open(vfs.Default, dir, hclog.NewNullLogger())
	if err != nil {
		return 0, err
	}
	const wanted = 50
	began, n := time.Now(), 0
	err = s.Search(tracking.Query{Terms: x.terms}, func(tracking.Record) bool { n++; return n < wanted })
	if err == nil && !x.id.IsZero() {
		_, err = s.Get(x.id)
	}
	took := time.Since(began)
	return took, errors.Join(err, s.Close())
}
