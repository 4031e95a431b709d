package program

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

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

// IsUnitMasked reports whether the named unit has been masked, in which case
// systemd ignores its settings.
func IsUnitMasked(ctx context.Context, name string) bool {
	state, _ := Run(ctx, "", "systemctl", "show", "--property=LoadState", "--value", name)
	return strings.TrimSpace(state) == "masked"
}

// UseUnitUser makes cmd run as the User of the named unit, without access to
// our terminal or environment. It leaves cmd alone if the unit has no User, and
// so runs as root.
func UseUnitUser(ctx context.Context, cmd *exec.Cmd, unit string) error {
	name, err := Run(ctx, "", "systemctl", "show", "--property=User", "--value", unit)
	if name = strings.TrimSpace(name); err != nil || name == "" {
		return err
	}
	account, err := system.LookupUser(name)
	if err != nil {
		return fmt.Errorf("look up the user of %s: %w", unit, err)
	}

	parseID := func(text string) uint32 {
		id, _ := strconv.ParseUint(text, 10, 32) // always numeric on Unix
		return uint32(id)
	}
	credential := &syscall.Credential{Uid: parseID(account.Uid), Gid: parseID(account.Gid)}
	groups, _ := account.GroupIds() // without them, cmd can only read less
	for _, group := range groups {
		credential.Groups = append(credential.Groups, parseID(group))
	}

	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: credential, Setsid: true}
	cmd.Dir, cmd.Env = "/", []string{"PATH=" + os.Getenv("PATH"), "HOME=" + account.HomeDir}
	return nil
}
