package program

import (
	"context"
	"os"
	"os/exec"
	"strings"

	"mailraft/internal/system"
)

// HasUnit reports whether this host is running systemd and has the named unit.
func HasUnit(name string) bool {
	if _, err := system.Stat("/run/systemd/system"); err != nil { // see sd_booted(3)
		return false
	}
	return system.Run(exec.Command("systemctl", "cat", name)) == nil
}

// IsUnitStale reports whether the named unit is still running an executable
// that has since been replaced, for example by an upgrade. It returns false if
// the unit isn't running.
func IsUnitStale(ctx context.Context, name string) bool {
	pid, _ := Run(ctx, "", "systemctl", "show", "--property=MainPID", "--value", name)
	path, _ := os.Readlink("/proc/" + strings.TrimSpace(pid) + "/exe")
	return strings.HasSuffix(path, " (deleted)") // see proc(5)
}
