package datadir

import (
	"context"
	"testing"
	"time"

	"mailraft/member/config"

	"github.com/hashicorp/go-hclog"
)

func TestMemberThatRestartsOftenErasesExpiredMail(t *testing.T) {
	const interval, life = time.Second, 100 * time.Millisecond
	c := &config.Config{Dir: t.TempDir(), Log: config.Log{EraseInterval: interval}}
	passes := 0
	for starts := 0; passes == 0; starts++ {
		if starts == 100 {
			t.Fatalf("nothing was erased in %d starts", starts)
		}
		s, err := OpenStores(c, hclog.NewNullLogger(), func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), life)
		s.EraseExpired(ctx, &Identity{}, func(time.Duration) error {
			passes++
			return nil
		})
		cancel()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
