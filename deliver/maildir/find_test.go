package maildir

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// writeRenamed writes a message whose filename has no queue ID, as dsync does.
// The same n always gives the same name.
func writeRenamed(t *testing.T, mailbox string, n int, text string) (path string) {
	t.Helper()
	path = filepath.Join(mailbox, "cur", fmt.Sprintf("%d.M%dP2.store:2,S", firstID.Time().Std().Unix(), n))
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Searching a large mailbox can be slow, so it must not block other deliveries
// to that mailbox.
func TestSearchDoesNotNeedTheLock(t *testing.T) {
	s := newStore(t.TempDir())
	dir := deliverMessage(t, s, message(alice, hello)).Dir
	unlock, err := s.lock(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if !deliverMessage(t, s, repeated(alice, hello)).Duplicate {
		t.Error("the message was delivered twice")
	}
}

func TestFilesAreReadOnce(t *testing.T) {
	s := newStore(t.TempDir())
	m := repeated(alice, hello)
	dir := deliverMessage(t, s, message(alice, hello)).Dir
	if files, _ := filepath.Glob(filepath.Join(dir, "new", "*")); os.Remove(files[0]) != nil {
		t.Fatal("cannot remove the message")
	}
	old := writeRenamed(t, dir, 1, string(m.Header)+hello)
	before := m.ID.Time().Std().Add(-2 * maxClockSkew)
	if err := os.Chtimes(old, before, before); err != nil {
		t.Fatal(err)
	}
	writeRenamed(t, dir, 2, hello)
	earlier := newSearch(m)
	if earlier.scan(dir) {
		t.Error("the search read a file that predates the message")
	}
	writeRenamed(t, dir, 2, string(m.Header)+hello)
	if earlier.scan(dir) {
		t.Error("a file was read twice")
	}
	writeRenamed(t, dir, 3, string(m.Header)+hello)
	if !earlier.scan(dir) {
		t.Error("a new file was not read")
	}
}

// readerFunc is a reader that calls the function and returns io.EOF.
type readerFunc func()

func (f readerFunc) Read([]byte) (int, error) { f(); return 0, io.EOF }

func TestMessageDeliveredDuringTheSearchIsDuplicate(t *testing.T) {
	s := newStore(t.TempDir())
	m := repeated(alice, "")
	m.Content = io.MultiReader(readerFunc(func() { deliverMessage(t, s, repeated(alice, hello)) }), strings.NewReader(hello))
	if r := deliverMessage(t, s, m); !r.Duplicate {
		t.Error("the message was delivered twice")
	}
	wantMessages(t, filepath.Join(s.dir, "example.test", "alice"), 1)
}

func TestListMessagesNamesTheFolderOfEachMessage(t *testing.T) {
	s := newStore(t.TempDir())
	dir := deliverMessage(t, s, message(alice, hello)).Dir
	deletedID := mail.NewID(firstID.Time(), 8, 0)
	expunged := filepath.Join(dir, ".Expunged", "cur")
	if err := os.MkdirAll(expunged, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(expunged, "1.M1P2.store:2,S"), mail.Stamp{ID: deletedID}.Field(), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := ListMessages(s.dir, alice, firstID.Time())
	if want := map[mail.ID]string{firstID: "alice", deletedID: ".Expunged"}; err != nil || !maps.Equal(got, want) {
		t.Errorf("ListMessages = %v, %v, want %v", got, err, want)
	}
	if got, err := ListMessages(filepath.Join(s.dir, "not mounted"), alice, 0); err == nil {
		t.Errorf("ListMessages of a missing copy = %v, want an error", got)
	}
}
