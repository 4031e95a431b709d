package build

import _ "embed"

// Files that exist only in the variants.
var (
	//go:embed testdata/clock.go
	clockFile string
	//go:embed testdata/disk.go
	diskFile string
	//go:embed testdata/nextkind.go
	nextKindFile string
	//go:embed testdata/nextentry.go
	nextEntryFile string
)

// Variants of mailraft that tests need.
var (
	// Clock is a mailraft whose wall clock can be wrong. The environment variable
	// MAILRAFT_TEST_CLOCK names a file with the error, such as 72h or -1h. The
	// file may change while the process runs.
	Clock = []Edit{
		{"cluster/boot.go", "func WallTime() time.Time { return time.Now() }", ""},
		{"cluster/testclock.go", "", clockFile},
	}

	// Impatient is a mailraft whose status reports a destination that accepts no mail after seconds.
	Impatient = []Edit{
		{"admin/status/mail.go", "unusableMax = 15 * time.Minute", "unusableMax = 3 * time.Second"},
	}

	// Disk is a mailraft whose disk can be slow or fail. The environment variable
	// MAILRAFT_TEST_DISK names a file that controls the writes of state and content:
	// "fail", "freeze", a duration that each sync takes longer, or nothing. The file may
	// change while the process runs. MAILRAFT_TEST_LOG_DISK does the same for appends to the log.
	Disk = []Edit{
		{"member/datadir/stores.go", "OpenTables(c, vfs.Default, ", `OpenTables(c, testDisk("MAILRAFT_TEST_DISK"), `},
		{"member/datadir/stores.go", "raftlog.Options{", `raftlog.Options{FS: testDisk("MAILRAFT_TEST_LOG_DISK"),`},
		{"member/datadir/testdisk.go", "", diskFile},
	}

	// ShortLog is a mailraft that keeps few log entries. Members that were off for a moment
	// need a snapshot.
	ShortLog = []Edit{
		{"member/engine.go", "e.cfg.Log.EntriesMax", "150"},
		{"member/engine.go", "e.cfg.Log.SnapshotEntries", "200"},
		{"member/engine.go", "e.cfg.Log.SnapshotEvery", "time.Second"},
	}

	// QuickErasure is a mailraft that erases expired mail from its files every minute, and so keeps log entries for four minutes.
	QuickErasure = []Edit{
		{"member/config/config.go", "c.Log.EraseEvery, 6*time.Hour", "c.Log.EraseEvery, time.Minute"},
	}

	// WithoutDelimiters is a mailraft of another version that does not know one field of a domain, and so drops it.
	WithoutDelimiters = []Edit{
		{"internal/directory/object.go", `cbor:"8,keyasint,omitempty" json:"delimiters`, `cbor:"-" json:"delimiters`},
		{"member/version.go", `nextRelease+"-dev"`, `nextRelease+"-alpha"`},
	}

	// OtherFiles is a mailraft that installs other files for Dovecot 2.3 and 2.4, HAProxy and nftables.
	OtherFiles = []Edit{
		{"mailhost/hook/hook.go", "run this program\")", "run this program, which is renewed\")"},
		{"mailhost/dovecot/files/proxy.conf", "{{- if .Moved}}", "login_greeting = renewed\n{{- if .Moved}}"},
		{"mailhost/install/files/haproxy.cfg", "    noreuseport\n", "    noreuseport\n    node renewed\n"},
		{"mailhost/install/files/firewall.nft", "iif lo accept", `iif lo accept comment "renewed"`},
	}

	// NextRelease is a mailraft that supports one more format of log entries. It tries
	// to use it from the start, and logs when the boundary accepts it.
	NextRelease = []Edit{
		{"fsm/format.go", "const Format = 1", "const Format = 2"},
		{"fsm/nextkind.go", "", nextKindFile},
		{"member/member.go", "	m.work.Go(m.introduce)\n", "	m.work.Go(m.introduce)\n	m.work.Go(m.proposeNext)\n"},
		{"member/nextentry.go", "", nextEntryFile},
	}
)
