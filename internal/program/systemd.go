package program

import (
	"context"
	"os"
	"os/exec"
	"strings"

	"mailraft/internal/system"
)

// HasUnit reports whether systemd runs on this host and has a unit.
func HasUnit(name string) bool {
	if _, err := system.Stat("/run/systemd/system"); err != nil { // see sd_booted(3)
		return false
	}
	return system.Run(exec.Command("systemctl", "cat", name)) == nil
}

// IsUnitStale reports whether a unit runs a program whose file an update has replaced. It returns false if the unit does not run.
func IsUnitStale(ctx context.Context, name string) bool {
	pid, _ := Run(ctx, "", "systemctl", "show", "--property=MainPID", "--value", name)
	path, _ := os.Readlink("/proc/" + strings.TrimSpace(pid) + "/exe")
	return strings.HasSuffix(path, " (deleted)") // see proc(5)
}
