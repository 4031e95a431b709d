package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"

	"mailraft/member"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// serveCommand returns "serve", which runs a member in the foreground. This is
// what the systemd unit runs.
func serveCommand() *cli.Command {
	return newCommand("serve",
		"run a cluster member\n"+
			"Runs until SIGINT or SIGTERM. SIGHUP reloads the configuration.",
		sessionAction(noArguments, func(s *session) error { return runDaemon(s.ctx, s.loadMember, s.reloadMember, startMember) }),
		configFlag())
}

// loadMember loads the configuration at startup. If the file is invalid, it
// falls back to the last valid version, because the cluster needs this member's
// vote and message content.
func (s *session) loadMember() (config.Config, error) {
	path := s.String("config")
	cfg, err := config.Load(path)
	if err == nil {
		return cfg, nil
	}
	if restored, savedErr := datadir.LoadSavedConfig(path); savedErr == nil {
		return restored, nil
	}
	return cfg, err
}

// reloadMember loads the configuration after SIGHUP. It's stricter than
// loadMember, and also checks the files named in the SMTP settings, because a
// running member can simply keep its current configuration.
func (s *session) reloadMember() (config.Config, error) {
	cfg, err := config.Load(s.String("config"))
	if err == nil {
		err = cfg.SMTP.Check()
	}
	return cfg, err
}

func startMember(cfg config.Config) (daemonHandle, error) {
	setGarbageCollection(cfg.Pressure.MemoryBytes)
	log := newLogger(cfg.Name, cfg.LogLevel, cfg.LogJSON)
	m, err := member.Start(cfg, log, nil)
	if err != nil {
		return daemonHandle{}, exit{datadir.ExitCode(err), err}
	}
	return daemonHandle{stop: m.Stop, ready: m.Ready(), restart: m.Restart(), closedPorts: m.ClosedPorts, log: log}, nil
}

const noMemoryLimit = 0

// heapGrowth returns the GC percentage to use for a live heap of the given size
// in bytes. It aims for at most 128 MiB of garbage, within a range of 100% to
// 300%. A fixed 300% would waste hundreds of megabytes once a search had filled
// the stores' caches, which are on the heap.
func heapGrowth(live uint64) int {
	const maxGarbage, step = 128 << 20, 50
	percent := 100 * maxGarbage / max(live, 1) / step * step
	return int(min(max(percent, 100), 300))
}

// adaptHeapGrowth sets the GC percentage for the current heap size and
// schedules itself to run again after the next collection. previous is the
// percentage it last set, or 0.
func adaptHeapGrowth(previous int) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	growth := heapGrowth(live[0].Value.Uint64())
	if growth != previous {
		debug.SetGCPercent(growth)
	}
	runtime.AddCleanup(new(*byte), adaptHeapGrowth, growth) // runs once the next collection frees this object
}

// heapTuning keeps reloads from starting adaptHeapGrowth again, since it never stops.
var heapTuning sync.Once

// setGarbageCollection tunes the garbage collector to run less often than by
// default. Our live heap is small (tens of megabytes, mostly caches), but every
// message allocates heavily. If maxMemory is positive, the soft memory limit is
// set to 90% of that many bytes. $GOGC and $GOMEMLIMIT take precedence.
func setGarbageCollection(maxMemory int64) {
	if os.Getenv("GOGC") == "" {
		heapTuning.Do(func() { adaptHeapGrowth(0) })
	}
	if os.Getenv("GOMEMLIMIT") == "" && maxMemory > noMemoryLimit {
		debug.SetMemoryLimit(maxMemory / 10 * 9)
	}
}
