package main

import (
	"errors"

	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// boundaryReinstateCommand lets a member use its data directory again. A member puts its directory out of use when it
// learns that the boundary continues without it, and then does not start. This command undoes
// that decision if it was a mistake.
func boundaryReinstateCommand() *cli.Command {
	return newCommand("reinstate",
		"use the data of a member again that was put out of use\n"+
			`Use this if the member stopped or waits by mistake, `+
			`for example because another one was recovered although it was not needed.
Stop this member and the recovered one first. Otherwise this member finds out again that the boundary continues without it.`,
		withMemberConfig(func(s *session, cfg config.Config) error {
			reasons, err := datadir.Reinstate(cfg.Dir)
			if err != nil {
				return err
			}
			if len(reasons) == 0 {
				return errors.New("nothing was changed: this data directory is not out of use")
			}

			for _, reason := range reasons {
				s.println("was out of use:", localizeSentence(reason))
			}
			s.printf("The data can be used again. Start the member:\n\n  %s\n", s.startCommand())
			return nil
		}),
		configFlag())
}
