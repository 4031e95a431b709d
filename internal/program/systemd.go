package program

import (
	"os"
	"os/exec"
)

// HasUnit reports whether systemd runs on this host and has a unit.
func HasUnit(name string) bool {
	if _, err := os.Stat("/run/systemd/system"); err != nil { // see sd_booted(3)
		return false
	}
	return exec.Command("systemctl", "cat", name).Run() == nil
}
