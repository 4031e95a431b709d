package fsm

import (
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
)

// BenchmarkTransfer sends a 100,000-message state to a member with an empty
// disk and installs it there. It reports both sides' combined CPU time per
// message.
func BenchmarkTransfer(b *testing.B) {
	m := &machine{t: b, now: begin, term: 1}
	m.openDir(vfs.NewMem(), "state")
	defer m.close()
	const held = 100_000
	m.fillSafetyNet(held, 1)
	from := snapshots(m)
	cpu := cpuTime()
	for b.Loop() {
		to := &machine{t: b, now: begin}
		to.openDir(vfs.NewMem(), "state")
		meta, r, err := from.Open(liveID)
		if err != nil {
			b.Fatal(err)
		}
		into := snapshots(to)
		sink, err := into.Create(raft.SnapshotVersionMax, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
		if err != nil {
			b.Fatal(err)
		}
		if n, err := io.Copy(sink, r); err != nil || n != meta.Size {
			b.Fatalf("%d of %d bytes: %v", n, meta.Size, err)
		}
		r.Close()
		if err := sink.Close(); err != nil {
			b.Fatal(err)
		}
		if _, r, err = into.Open(sink.ID()); err != nil {
			b.Fatal(err)
		}
		if err := to.f.Restore(r); err != nil {
			b.Fatal(err)
		}
		m.f.streamWriters.Wait()
		to.close()
	}
	b.ReportMetric(float64((cpuTime()-cpu).Microseconds())/float64(b.N)/held, "cpu-us/msg")
}
