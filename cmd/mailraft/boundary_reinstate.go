package main

import (
	"errors"

	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/urfave/cli/v2"
)

// boundaryReinstateCommand returns "boundary reinstate". A member can learn
// that it no longer belongs to the cluster, for example because "boundary
// recover" was run on another member. It then marks its data directory as
// unusable and won't start again. This command clears the mark, for cases where
// the recovery was a mistake.
func boundaryReinstateCommand() *cli.Command {
	return newCommand("reinstate",
		"reinstate a data directory that its member marked as unusable\n"+
			`Use this if the member has stopped or is waiting because of a mistake, `+
			`such as an unnecessary recovery on another member.
Stop this member and the recovered member first. Otherwise, this one will again detect that the cluster has moved on without it.`,
		withMemberConfig(func(s *session, cfg config.Config) error {
			reasons, err := datadir.Reinstate(cfg.Dir)
			if err != nil {
				return err
			}
			if len(reasons) == 0 {
				return errors.New("this data directory is not marked as unusable; no changes made")
			}

			for _, reason := range reasons {
				s.println("was marked as unusable:", localizeTimes(reason))
			}
			s.printf("Data directory reinstated. Start the member:\n\n  %s\n", s.startCommand())
			return nil
		}),
		configFlag())
}
