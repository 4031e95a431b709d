package content

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestSmallSyncsRarelyGrowTheSegment(t *testing.T) {
	const size, unpadded, total = 10 << 10, minPaddedSize / (10 << 10), 150
	fs, l := vfs.NewCrashableMem(), newLedger()
	s := mustOpen(t, Options{FS: fs})
	sizes := map[int]bool{}
	for n := range total {
		storeOne(s, l, 100+n, size)
		sizes[len(readFile(t, fs, fileNames(t, fs, segmentSuffix)[0]))] = true
	}

	if want := unpadded + (total-unpadded)*size/paddingLen + 1; len(sizes) > want {
		t.Errorf("%d of %d syncs grew the file, want at most %d", len(sizes), total, want)
	}
	checkAfterCrash(t, fs.CrashClone(vfs.CrashCloneCfg{}), l)
}

func TestBlobIsStoredWithoutRoomForPadding(t *testing.T) {
	fs := newFaultyFS(vfs.NewMem())
	s := mustOpen(t, Options{FS: fs})
	mustPut(t, s, 1, minPaddedSize)
	fs.setFreeSpace(paddingLen / 2)

	for n := 2; n < 10; n++ {
		mustPut(t, s, n, 10<<10)
	}
	for n := 1; n < 10; n++ {
		if err := s.Verify(testID(n)); err != nil {
			t.Errorf("blob %d: %v", n, err)
		}
	}
}
