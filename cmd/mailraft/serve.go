package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"mailraft/member"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// serveCommand runs a member in the foreground. It is the command that the systemd unit starts.
func serveCommand() *cli.Command {
	return newCommand("serve",
		"run a cluster member\n"+
			"Runs until SIGINT or SIGTERM. SIGHUP reloads the configuration.",
		expect(noArguments, func(s *session) error { return runDaemon(s.ctx, s.loadMember, s.reloadMember, startMember) }),
		configFlag())
}

// loadMember reads a member's configuration file. If the file is invalid, the member starts
// with the last valid version, because the boundary needs its vote and its content.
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

// reloadMember reads a member's configuration for a running member. It also checks the files
// that the configuration names, because the member can go on with the old ones.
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

// heapGrowth returns by how many percent the heap may grow between two collections. The caches of the stores
// are on the heap. When a search has filled them, three times their size would be hundreds of megabytes of garbage.
func heapGrowth(live uint64) int {
	const garbageMax, step = 128 << 20, 50
	percent := 100 * garbageMax / max(live, 1) / step * step
	return int(min(max(percent, 100), 300))
}

// adaptHeapGrowth sets the growth for the present heap, and calls itself after each collection. was is the last growth.
func adaptHeapGrowth(was int) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	growth := heapGrowth(live[0].Value.Uint64())
	if growth != was {
		debug.SetGCPercent(growth)
	}
	runtime.AddCleanup(new(*byte), adaptHeapGrowth, growth) // the next collection frees this object
}

// setGarbageCollection makes garbage collection less frequent than Go's default.
// Live data is small (tens of megabytes, mostly caches), but each message allocates
// much. With a memory limit, collection becomes frequent again near 90 % of it. The
// environment variables GOGC and GOMEMLIMIT take precedence.
func setGarbageCollection(memoryMax int64) {
	if os.Getenv("GOGC") == "" {
		adaptHeapGrowth(0)
	}
	if os.Getenv("GOMEMLIMIT") == "" && memoryMax > noMemoryLimit {
		debug.SetMemoryLimit(memoryMax / 10 * 9)
	}
}
