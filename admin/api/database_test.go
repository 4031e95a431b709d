package api

import (
	"strconv"
	"testing"
)

func TestDatabaseState(t *testing.T) {
	health := map[byte]*CopyHealth{'h': {Healthy: true}, 'd': {}, '?': nil}
	for copies, want := range map[string]DatabaseState{ // the first copy is the active one
		"h": DatabaseHealthy, "hh": DatabaseHealthy, "h?": DatabaseHealthy, "?h": DatabaseUnknown, "?": DatabaseUnknown, "": DatabaseUnknown,
		"hd": DatabaseCopyDead, "?d": DatabaseCopyDead, "dh": DatabaseActiveDead, "d?": DatabaseActiveDead, "d": DatabaseNoCopy, "dd": DatabaseNoCopy,
	} {
		d := Database{Active: "0"}
		for i := range copies {
			d.Copies = append(d.Copies, DatabaseCopy{Name: strconv.Itoa(i), Health: health[copies[i]]})
		}
		if got := d.State(); got != want {
			t.Errorf("%q: %s, want %s", copies, got, want)
		}
	}
}
