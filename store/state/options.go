package state

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/hashicorp/go-hclog"
)

// diskFormat pins the on-disk format so that it's only upgraded when we choose.
// Pebble defaults to the oldest format it supports, which can change in a new
// release.
const diskFormat = pebble.FormatValueSeparation

// pebbleOptions returns Pebble options tuned for mail, mainly to reduce write
// amplification.
//
// Pebble is an LSM tree: it stores rows in sorted files (SSTables) arranged in
// levels. New rows are flushed to level 0, and compactions merge them into
// lower levels by rewriting the files there.
func pebbleOptions(o Options) *pebble.Options {
	log := logger{Logger: o.Logger.Named("state"), fatal: o.Fatal}
	po := &pebble.Options{
		FS:                          o.FS,
		FormatMajorVersion:          diskFormat,
		MemTableSize:                8 << 20,
		MemTableStopWritesThreshold: 4,
		// Some index keys, such as Message-ID hashes, arrive in random order,
		// so each level 0 compaction rewrites most of the next level. Doubling
		// the default threshold halves the number of these compactions, and
		// cuts the bytes written per message by a quarter.
		L0CompactionThreshold: 8,
		L0StopWritesThreshold: 24,
		// Nearly every level 0 compaction rewrites the base level (the next one
		// down), while lower levels are rarely touched. Shrinking it to an
		// eighth of the default cuts compaction writes by two thirds with five
		// million messages.
		LBaseMaxBytes: 8 << 20,
		CacheSize:     32 << 20,
		MaxOpenFiles:  512,
		// The only merged row is the commit counter (see count.go).
		Merger:  counterMerger,
		Cleaner: walDeleter{},
		Logger:  log,
		EventListener: &pebble.EventListener{
			BackgroundError: log.backgroundError,
			// The default handler calls Fatalf. Let the read or compaction that
			// hit the corruption report it instead.
			DataCorruption: func(pebble.DataCorruptionInfo) {},
		},
	}

	// Most new keys sort at the end of their index, so they only overlap a
	// small part of an existing file, but a compaction has to rewrite the whole
	// file. Halving the default file size reduces writes by a quarter.
	po.TargetFileSizes[0] = 1 << 20 // doubles with each level
	for i := range po.Levels {
		// Most lookups by content ID are for keys that don't exist. Bloom
		// filters (10 bits per key) save them from reading a block at every
		// level.
		po.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		// Mail rows are similar to each other, so larger blocks compress
		// better. Compared with the default of 4 KiB, this saves a fifth of the
		// disk space and a third of the CPU time for bulk reads.
		po.Levels[i].BlockSize = 16 << 10
	}

	po.Experimental.CompactionScheduler = NewScheduler()
	po.EnsureDefaults() // DB.Replace writes its own SSTables using options from po, so it needs the defaults too
	return po
}

// NewScheduler returns a compaction scheduler for a single Pebble database.
// It's Pebble's default scheduler without the timer, which would wake an idle
// member ten times a second.
//
// The timer only exists to detect increases in the allowed compaction
// concurrency. Ours is always one, and each finished compaction starts the
// next.
func NewScheduler() pebble.CompactionScheduler {
	return pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
}

// walDeleter makes Pebble delete old write-ahead logs instead of recycling
// them. Recycled logs would retain the addresses and subjects of messages that
// expired long ago.
//
// There's no option for this, but Pebble disables recycling if the cleaner has
// a certain unexported method of ArchiveCleaner. We inherit that method by
// embedding. All other methods come from DeleteCleaner, which takes precedence
// because it's embedded less deeply.
type walDeleter struct {
	pebble.DeleteCleaner
	archiver
}

// archiver adds a level of embedding for walDeleter.
type archiver struct{ pebble.ArchiveCleaner }

// logger adapts hclog to pebble.Logger.
type logger struct {
	hclog.Logger
	fatal func(error)
}

func (l logger) Infof(format string, a ...any)  { l.Trace(fmt.Sprintf(format, a...)) }
func (l logger) Errorf(format string, a ...any) { l.Error(fmt.Sprintf(format, a...)) }
func (l logger) Fatalf(format string, a ...any) {
	l.fatal(fmt.Errorf("state tables: "+format, a...))
}

// backgroundError handles a failed flush or compaction. Pebble retries forever,
// which is right for a full disk but can't fix a corrupt SSTable, so we treat
// corruption as fatal.
func (l logger) backgroundError(err error) {
	if err = wrapCorruption(err); errors.Is(err, ErrDamaged) {
		l.fatal(fmt.Errorf("compact state tables: %w", err))
		return
	}
	l.Error("flush or compaction of the state tables failed, will retry", "error", err)
}
