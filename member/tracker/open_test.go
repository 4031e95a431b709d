package tracker

import "testing"

func TestTrackingRecordsYieldDiskSpaceToMail(t *testing.T) {
	const gb, disk = 1 << 30, 1000 << 30
	for name, c := range map[string]struct{ used, spare, want int64 }{
		"much free space":         {20 * gb, 500 * gb, 100 * gb},
		"little free space":       {20 * gb, gb, 21 * gb},
		"mail lacks space":        {20 * gb, -gb, 19 * gb},
		"mail lacks more than it": {gb / 2, -gb, minSize},
	} {
		if got := SizeLimit(c.used, disk, c.spare); got != c.want {
			t.Errorf("%s: %d bytes, want %d", name, got, c.want)
		}
	}
}
