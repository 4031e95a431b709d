package userfiles

import (
	"errors"
	"io/fs"
	"os"
	"reflect"
	"syscall"
	"testing"
)

func TestMarkerIsReadAsItWasWritten(t *testing.T) {
	tr, want := newTree(t), Marker{Block: 4, State: Begun, BumpedFolders: []string{"a1", "b2"}}
	tr.must(WriteMarker(tr.root, want))
	if got, err := ReadMarker(tr.root); !reflect.DeepEqual(got, want) || err != nil {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
}

func TestOnlyAFinishedBumpCoversABlock(t *testing.T) {
	for text, want := range map[string]bool{
		"4 done": true, "6 done": true, "2 done": false, "4 begun a1": false, "4 empty": false, "4": false, "-4 done": false, "": false,
	} {
		if got := ParseMarker(text).IsBumpedTo(4); got != want {
			t.Errorf("%q: got %v", text, got)
		}
	}
}

func TestLinkInThePlaceOfTheMarkerCountsAsMissing(t *testing.T) {
	tr := newTree(t, "secret", MarkerFile+" -> secret")
	if _, err := ReadMarker(tr.root); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want fs.ErrNotExist", err)
	}
}

// Reading a pipe would block the hook.
func TestPipeInThePlaceOfTheMarkerCountsAsMissing(t *testing.T) {
	tr := newTree(t)
	tr.must(syscall.Mkfifo(tr.path(MarkerFile), 0o600))
	if _, err := ReadMarker(tr.root); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want fs.ErrNotExist", err)
	}
}

func TestMarkerIsNotWrittenThroughALink(t *testing.T) {
	tr := newTree(t, "precious", MarkerFile+" -> precious", MarkerFile+".new -> precious")
	tr.must(WriteMarker(tr.root, Marker{Block: 4, State: Done}))
	if text, _ := os.ReadFile(tr.path("precious")); string(text) != "text" {
		t.Errorf("the link's target was overwritten with %q", text)
	}
}

func TestOnlyADeliverySetsTheTimeOfTheMarker(t *testing.T) {
	tr := newTree(t)
	tr.must(WriteMarker(tr.root, Marker{Block: 4, State: Done}))
	if got := LastDelivery(tr.root); !got.IsZero() {
		t.Errorf("got last delivery %v after a UID bump, want none", got)
	}

	tr.must(TouchMarker(tr.root))
	want := LastDelivery(tr.root)
	tr.must(WriteMarker(tr.root, Marker{Block: 6, State: Done}))
	if got := LastDelivery(tr.root); got.IsZero() || !got.Equal(want) {
		t.Errorf("got last delivery %v after another UID bump, want %v", got, want)
	}
}
