package main

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"mailraft/internal/program"
)

// doveadm exits with 75 for any temporary failure, which for us means "no quorum".
func TestChildExitCodeDoesNotLeak(t *testing.T) {
	_, err := program.Run(t.Context(), "", "sh", "-c", "exit 75")
	if code := exitCode(err); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
}

// Each command gets an empty argument, so all it does is write an error to the pipe.
func TestInstallersSurviveBrokenPipe(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the installers require Linux")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	defer w.Close()

	for _, name := range []string{
		"host init", "host join", "host replace", "host firewall", "host connect", "host reconfigure", "host pull-config",
		"host recover", "host takeover-queue", "host queue-mirror", "host disconnect", "dovecot setup",
		"boundary init", "boundary join", "boundary recover", "snapshot restore",
	} {
		cmd := exec.Cmd{Path: self, Args: append(strings.Fields("mailraft "+name), ""), Stderr: w}
		if err := cmd.Run(); cmd.ProcessState.ExitCode() != exitUsage {
			t.Errorf("%s: %v, want exit code %d", name, err, exitUsage)
		}
	}
}
