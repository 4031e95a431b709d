package cluster

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestRaftLoggerKeepsOnlyRealProblems(t *testing.T) {
	var out strings.Builder
	log := RaftLogger(hclog.New(&hclog.LoggerOptions{Output: &out, DisableTime: true}))
	log.Warn("heartbeat timeout reached, starting election")
	log.Warn("failed to contact quorum of nodes, stepping down")
	log.Error("failed to heartbeat to", "peer", "m2")
	log.Error("failed to take snapshot")
	want := "[INFO]  heartbeat timeout reached, starting election\n" +
		"[WARN]  failed to contact quorum of nodes, stepping down\n[INFO]  failed to heartbeat to: peer=m2\n[ERROR] failed to take snapshot\n"
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}

func TestRaftLoggerRateLimitsRetriesPerPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := RaftLogger(hclog.New(&hclog.LoggerOptions{Output: &out}))
		for i := range 3600 {
			log.Error("failed to heartbeat to", "peer", "m2", "backoff time", i)
			log.Error("failed to heartbeat to", "peer", "m3", "backoff time", i)
			log.Error("failed to take snapshot")
			time.Sleep(time.Second)
		}

		for text, want := range map[string]int{"peer=m2": 6, "peer=m3": 6, "suppressed=599": 10, "take snapshot": 3600} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("%q was logged %d times, want %d", text, got, want)
			}
		}
	})
}
