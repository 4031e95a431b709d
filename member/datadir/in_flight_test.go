package datadir

import (
	"bytes"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"testing"

	"mailraft/internal/mail"
)

// In-flight messages are reported only after a crash, not after a kill or a
// clean shutdown. If several are already suspects, only the last is reported.
func TestMessagesInFlightAreReportedAfterCrash(t *testing.T) {
	if dir := os.Getenv("MAILRAFT_TEST_CRASH"); dir != "" {
		endProcess(t, dir)
	}
	t.Cleanup(func() { _ = debug.SetCrashOutput(nil, debug.CrashOptions{}) })
	for how, want := range map[string]map[mail.ID]int{
		"crashed": {messageID(1): 1, messageID(2): 1, messageID(4): 2},
		"killed":  {},
		"stopped": {},
	} {
		dir := t.TempDir()
		c := exec.Command(os.Args[0], "-test.run=^TestMessagesInFlightAreReportedAfterCrash$")
		c.Env = append(os.Environ(), "MAILRAFT_TEST_CRASH="+dir, "MAILRAFT_TEST_HOW="+how)
		out, _ := c.CombinedOutput() // the process only exits cleanly in one case
		report, err := OpenCrashReport(dir)
		if err != nil {
			t.Fatal(err)
		}
		if text, _ := os.ReadFile(report); (how == "crashed") != bytes.Contains(text, []byte("panic: test")) {
			t.Errorf("%s: the crash report is %q; output %s", how, text, out)
		}

		f, err := OpenInFlight(dir, report != "", func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		got := map[mail.ID]int{}
		for _, r := range f.PendingFaults() {
			got[r.ID] = r.Fault.Count
		}
		if !maps.Equal(got, want) {
			t.Errorf("%s: reported %v, want %v", how, got, want)
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}
}

func messageID(n uint64) mail.ID { return mail.NewID(1_900_000_000_000, n, 0) }

// endProcess runs in a child process, which crashes, is killed or exits while
// it has deliveries in flight.
func endProcess(t *testing.T, dir string) {
	if _, err := OpenCrashReport(dir); err != nil {
		t.Fatal(err)
	}
	f, err := OpenInFlight(dir, false, func(err error) { t.Fatal(err) })
	if err != nil {
		t.Fatal(err)
	}
	done := f.Track(messageID(5), 1)
	f.Track(messageID(1), 1)
	done()
	f.Track(messageID(2), 1)
	slow := f.Track(messageID(3), 2)
	f.Track(messageID(4), 2)
	slow()
	switch os.Getenv("MAILRAFT_TEST_HOW") {
	case "crashed":
		go panic("test")
	case "killed":
		err = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	case "stopped":
		if err = f.Close(); err == nil {
			os.Exit(0)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	select {}
}

// The in-flight file must be either parsed or ignored, whatever it contains.
func FuzzInFlightFile(f *testing.F) {
	f.Add([]byte{})
	f.Add(make([]byte, 2*recordSize+1))
	f.Add(bytes.Repeat([]byte{1}, 2*recordSize+1))
	f.Fuzz(func(t *testing.T, b []byte) {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, inFlightName), b, 0o600); err != nil {
			t.Fatal(err)
		}
		i, err := OpenInFlight(dir, true, func(error) {})
		if err != nil {
			t.Fatal(err)
		}
		if len(i.PendingFaults()) > len(b)/recordSize {
			t.Errorf("%d reports from %d bytes", len(i.PendingFaults()), len(b))
		}
		i.Close()
	})
}
