package repair

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func rowID(n byte) mail.ID { return mail.NewID(mail.Time(n), uint64(n), 0) }

func TestRangesAreMerged(t *testing.T) {
	r := func(a, b byte) idRange { return idRange{rowID(a), rowID(b)} }
	for name, c := range map[string]struct{ in, want []idRange }{
		"none":        {},
		"one":         {[]idRange{r(1, 2)}, []idRange{r(1, 2)}},
		"apart":       {[]idRange{r(5, 6), r(1, 2)}, []idRange{r(1, 2), r(5, 6)}},
		"touching":    {[]idRange{r(1, 2), r(2, 3)}, []idRange{r(1, 3)}},
		"one in both": {[]idRange{r(1, 9), r(2, 3)}, []idRange{r(1, 9)}},
	} {
		if got := mergeRanges(slices.Clone(c.in)); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
	var many []idRange
	for n := range byte(100) {
		many = append(many, r(2*n+1, 2*n+2))
	}
	got := mergeRanges(slices.Clone(many))
	if len(got) > rangesMax || got[0].Low != many[0].Low || got[len(got)-1].High != many[99].High {
		t.Errorf("%d ranges from %v to %v", len(got), got[0].Low, got[len(got)-1].High)
	}
}

// Content of active messages is fetched first, then content with the fewest copies,
// then the newest. After each failure, a content waits longer, but others do not.
func TestOrderOfFetches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Repairer{missing: map[mail.ContentID]*missingContent{}}
		lack := func(n byte, active bool, copies int) *missingContent {
			return &missingContent{content: mail.Content{ID: mail.ContentID{n}}, message: rowID(n), active: active, copies: copies}
		}
		r.addMissing([]*missingContent{lack(1, false, 3), lack(2, false, 2), lack(3, false, 3), lack(4, true, 3), lack(5, false, 2), lack(6, true, 3)})
		r.addMissing([]*missingContent{lack(7, false, 3), lack(4, true, 3)})
		order := func() (got []byte) {
			for a := r.next(); a != nil; a = r.next() {
				got = append(got, a.content.ID[0])
			}
			return got
		}
		if got, want := order(), []byte{4, 6, 5, 2, 7, 3, 1}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		failed := lack(8, true, 1)
		for failed.tries = range 8 {
			failed.since = time.Now()
			r.activeQueue = []*missingContent{failed}
			r.finishedQueue = []*missingContent{lack(9, false, 1)}
			if got := order(); !slices.Equal(got, []byte{9}) {
				t.Errorf("after %d tries: got %v", failed.tries, got)
			}
			time.Sleep(retryWaitMax)
			if got := order(); !slices.Equal(got, []byte{8}) {
				t.Errorf("a minute after %d tries: got %v", failed.tries, got)
			}
		}
	})
}
