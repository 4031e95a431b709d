package daemon

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestHandoverIsOnlyExtendedByProgress(t *testing.T) {
	const justAfter = 100 * time.Millisecond // keeps the progress and the polls from coinciding
	for name, c := range map[string]struct {
		progressFor time.Duration
		isHanging   bool
		want        time.Duration // in virtual time
	}{
		"only an earlier switchover's progress": {want: handoverTimeout},
		"early progress":                        {progressFor: 5 * time.Second, want: handoverTimeout},
		"a minute of progress":                  {progressFor: time.Minute, want: time.Minute + stallTimeout},
		"a hung disk":                           {progressFor: time.Minute, isHanging: true, want: handoverTimeout},
	} {
		path := filepath.Join(t.TempDir(), "progress")
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}

		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := context.WithCancel(t.Context())
			go cancelOnStall(ctx, cancel, func(context.Context) string {
				if c.isHanging {
					<-t.Context().Done()
				}
				return path
			})

			time.Sleep(justAfter)
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				if time.Since(began) < c.progressFor {
					_ = os.Chtimes(path, time.Now(), time.Now()) // a failure shows up as a stall
				}
			}
			if got := time.Since(began) - justAfter; got != c.want {
				t.Errorf("%s: canceled after %v, want %v", name, got, c.want)
			}
		})
	}
}
