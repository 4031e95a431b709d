package main

import (
	"fmt"

	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// diskCommand returns the "disk" commands, which check a stopped member's data
// directory, for example after a disk error or power failure.
func diskCommand() *cli.Command {
	return newGroup("disk", "check a data directory for corruption",
		newCommand("check",
			"check a stopped member's data directory for corruption (read-only)",
			sessionAction(noArguments, checkDisk),
			requiredFlag("dir", "the member's data `DIR`")),
	)
}

func checkDisk(s *session) error {
	dir := s.String("dir")
	corruptionCount, err := datadir.Verify(dir, s.rawOut)
	if err != nil {
		return err
	}
	if corruptionCount > 0 {
		return fmt.Errorf("%s: found corruption in %s. Start the member: as long as the other members are working, "+
			"it will repair its message content, log and state. If that fails, or if its identity is corrupt, "+
			"it must rejoin the cluster: mailraft boundary token --replace NAME",
			dir, countItems(corruptionCount, "place"))
	}
	s.println(dir + ": ok")
	return nil
}
