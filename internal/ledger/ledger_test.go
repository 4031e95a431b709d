package ledger

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestEachRetryExplainsOneDuplicate(t *testing.T) {
	const copies = 3
	dir := filepath.Join(t.TempDir(), "new")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for i := range copies {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), []byte(Marker+": m\n\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	for attempts, want := range map[int]int{1: 0, 2: 1, 3: 2, 4: 2} {
		l := New()
		l.add(&Entry{Marker: "m", Attempts: attempts})
		if a, err := l.Audit(dir); err != nil || a.Duplicates != copies-1 || a.Explained != want {
			t.Errorf("%d attempts: got %+v, %v; want %d explained", attempts, a, err, want)
		}
	}
}
