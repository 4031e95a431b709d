package state

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/hashicorp/go-hclog"
)

// format is fixed, so that only a change of mailraft upgrades the directory. Pebble's
// default is the oldest format that it supports, which may rise with a new version.
const format = pebble.FormatValueSeparation

// pebbleOptions tunes Pebble for the rows of mail, mainly so that it writes less for each message.
// Pebble keeps rows in files on several levels. New rows begin in level 0, and compactions merge
// them into the lower levels, which rewrites the files there.
func pebbleOptions(o Options) *pebble.Options {
	log := logger{Logger: o.Logger.Named("state"), fatal: o.Fatal}
	po := &pebble.Options{
		FS:                          o.FS,
		FormatMajorVersion:          format,
		MemTableSize:                8 << 20,
		MemTableStopWritesThreshold: 4,
		// Some index keys have a random order, such as hashes of Message-IDs. So a
		// compaction of level 0 rewrites most of the next level. Half as many
		// compactions write a quarter less per message.
		L0CompactionThreshold: 8,
		L0StopWritesThreshold: 24,
		// The level after level 0 gets an eighth of its default size. It is rewritten by nearly
		// every compaction of level 0, the lower levels rarely. With five million
		// messages, compactions write a third of what they would write otherwise.
		LBaseMaxBytes: 8 << 20,
		CacheSize:     32 << 20,
		MaxOpenFiles:  512,
		Merger:        tallyMerger,
		Cleaner:       logDeleter{},
		Logger:        log,
		EventListener: &pebble.EventListener{
			BackgroundError: log.backgroundError,
			// By default, Pebble calls Fatalf for damage. We leave the report to the read or
			// compaction that finds the damage.
			DataCorruption: func(pebble.DataCorruptionInfo) {},
		},
	}

	// Half of the default file size. New keys are at the end of each index, and a
	// compaction rewrites whole files. Smaller files write a quarter less.
	po.TargetFileSizes[0] = 1 << 20 // doubles with each level
	for i := range po.Levels {
		// Most lookups of a content id find nothing. The filter avoids reading a block
		// of each level for them.
		po.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		// Rows of mail are similar. Blocks of 16 KiB instead of 4 need a fifth less
		// space, and reading many rows takes a third less processor time.
		po.Levels[i].BlockSize = 16 << 10
	}

	po.Experimental.CompactionScheduler = NewScheduler()
	po.EnsureDefaults() // because Replace uses the same options
	return po
}

// NewScheduler returns the scheduler of compactions for one Pebble database. It is Pebble's default without the timer,
// which would wake an idle member ten times a second. The timer only notices that more compactions may run at once.
// Our databases always allow one, and the end of each compaction starts the next.
func NewScheduler() pebble.CompactionScheduler {
	return pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
}

// logDeleter makes Pebble delete its old write-ahead logs. By default, Pebble keeps them for reuse, with
// the addresses and subjects of messages that have long expired. No option turns this off, but Pebble reuses no
// log if the cleaner has a private method of ArchiveCleaner. logDeleter inherits only that method, because the
// methods of DeleteCleaner are embedded less deeply.
type logDeleter struct {
	pebble.DeleteCleaner
	archiver
}

type archiver struct{ pebble.ArchiveCleaner }

// logger passes Pebble's log to hclog.
type logger struct {
	hclog.Logger
	fatal func(error)
}

func (l logger) Infof(format string, a ...any)  { l.Trace(fmt.Sprintf(format, a...)) }
func (l logger) Errorf(format string, a ...any) { l.Error(fmt.Sprintf(format, a...)) }
func (l logger) Fatalf(format string, a ...any) { l.fatal(fmt.Errorf("state tables: "+format, a...)) }

// backgroundError is called when a flush or a compaction has failed. Pebble retries for ever.
// That helps if the disk was full, but not if a table is damaged, so damage stops the process.
func (l logger) backgroundError(err error) {
	if err = markDamage(err); errors.Is(err, ErrDamaged) {
		l.fatal(fmt.Errorf("compact state tables: %w", err))
		return
	}
	l.Error("flush or compaction of the state tables failed, will retry", "error", err)
}
