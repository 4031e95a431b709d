package main

import (
	"fmt"

	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// diskCommand checks the files of a member without starting it, for example after a disk error or a power failure.
func diskCommand() *cli.Command {
	return newGroup("disk", "look for damage in a data directory",
		newCommand("check",
			"check the data directory of a stopped member for damage, without changing it",
			expect(noArguments, checkDisk),
			requiredFlag("dir", "data `DIR` of the member")),
	)
}

func checkDisk(s *session) error {
	dir := s.String("dir")
	found, err := datadir.Verify(dir, s.out)
	if err != nil {
		return err
	}
	if found > 0 {
		return fmt.Errorf("%s: found damage in %s. "+
			"Start the member: while the other members work, it repairs its content, its log and its state. "+
			"If it cannot, or if its identity is damaged, it must join again: mailraft boundary token --replace NAME",
			dir, countItems(found, "place"))
	}
	s.println(dir + ": ok")
	return nil
}
