package build

import _ "embed"

// Source files that are only compiled into the variants below.
var (
	//go:embed testdata/clock.go
	clockFile string
	//go:embed testdata/disk.go
	diskFile string
	//go:embed testdata/heap.go
	heapFile string
	//go:embed testdata/nextkind.go
	nextKindFile string
	//go:embed testdata/nextentry.go
	nextEntryFile string
)

// Each variant is a set of edits to pass to [Mailraft]. It produces a binary
// with a test hook or with behavior that can't be configured in a normal build.
var (
	// Clock lets a test skew the wall clock. The MAILRAFT_TEST_CLOCK
	// environment variable names a file containing the offset, such as 72h or
	// -1h. The file can be changed while the process is running.
	Clock = []Edit{
		{"cluster/boot.go", "func WallTime() time.Time { return time.Now() }", ""},
		{"cluster/testclock.go", "", clockFile},
	}

	// QuickAlerts makes the status report warn about a destination that isn't
	// accepting mail after 3 seconds instead of 15 minutes.
	QuickAlerts = []Edit{
		{"admin/status/mail.go", "maxUnusable    = 15 * time.Minute", "maxUnusable = 3 * time.Second"},
	}

	// Disk lets a test inject disk faults. The MAILRAFT_TEST_DISK environment
	// variable names a file that controls writes to the state and content
	// stores. It may contain "fail", "freeze" or a delay to add to each sync,
	// or be empty for normal operation. The file can be changed while the
	// process is running. MAILRAFT_TEST_LOG_DISK does the same for appends to
	// the Raft log.
	Disk = []Edit{
		{"member/datadir/stores.go", "OpenWithoutLog(c, vfs.Default, ", `OpenWithoutLog(c, testDisk("MAILRAFT_TEST_DISK"), `},
		{"member/datadir/stores.go", "raftlog.Options{", `raftlog.Options{FS: testDisk("MAILRAFT_TEST_LOG_DISK"),`},
		{"member/datadir/testdisk.go", "", diskFile},
	}

	// ShortLog retains so few Raft log entries that a member needs a snapshot
	// to catch up after even a brief outage.
	ShortLog = []Edit{
		{"member/engine.go", "e.cfg.Log.MaxEntries", "150"},
		{"member/engine.go", "e.cfg.Log.SnapshotEntries", "200"},
		{"member/engine.go", "e.cfg.Log.SnapshotInterval", "time.Second"},
	}

	// QuickErasure erases expired mail from disk every minute. As a result, it
	// only retains log entries for four minutes.
	QuickErasure = []Edit{
		{"member/config/config.go", "c.Log.EraseInterval, 6*time.Hour", "c.Log.EraseInterval, time.Minute"},
	}

	// HeapProfile serves profiles regardless of the configuration, and adds the
	// metric test_own_heap_bytes: the live heap without Pebble's memtables and
	// block caches.
	HeapProfile = []Edit{
		{"member/http.go", "if m.cfg.HTTP.Pprof", "if true"},
		{"admin/status/health.go", "reg.MustRegister(r.Metrics...)", "reg.MustRegister(r.Metrics...)\n\treg.MustRegister(ownHeap)"},
		{"admin/status/testheap.go", "", heapFile},
	}

	// WithoutDelimiters simulates a different version of mailraft that doesn't
	// know about a domain's delimiters field and therefore drops it.
	WithoutDelimiters = []Edit{
		{"internal/directory/object.go", `cbor:"8,keyasint,omitempty" json:"delimiters`, `cbor:"-" json:"delimiters`},
		{"member/version.go", "cmp.Or(packaged, ", `cmp.Or(packaged, nextRelease+"-alpha", `},
	}

	// ChangedHostFiles installs modified files for Dovecot 2.3 and 2.4, HAProxy
	// and nftables. Each contains the word "renewed", so a test can tell
	// whether an upgrade has applied it.
	ChangedHostFiles = []Edit{
		{"mailhost/hook/hook.go", "run this program\")", "run this program, which is renewed\")"},
		{"mailhost/dovecot/files/proxy.conf", "{{- if .Moved}}", "login_greeting = renewed\n{{- if .Moved}}"},
		{"mailhost/install/files/haproxy.cfg", "    noreuseport\n", "    noreuseport\n    node renewed\n"},
		{"mailhost/install/files/firewall.nft", "iif lo accept", `iif lo accept comment "renewed"`},
	}

	// NextRelease simulates a future release that supports a newer log entry
	// format. It tries to use that format from startup, and logs a message once
	// the cluster accepts it.
	NextRelease = []Edit{
		{"fsm/format.go", "const Format = 2", "const Format = 3"},
		{"fsm/nextkind.go", "", nextKindFile},
		{"member/member.go", "\tm.work.Go(m.publishSettings)\n", "\tm.work.Go(m.publishSettings)\n\tm.work.Go(m.proposeNext)\n"},
		{"member/nextentry.go", "", nextEntryFile},
	}
)
