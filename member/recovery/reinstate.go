package recovery

import (
	"mailraft/internal/files"
	"mailraft/member/config"
	"mailraft/member/datadir"
)

// Reinstate lets a data directory be used again that its member has put out of use, because the other members had
// continued without it. An operator does this if that conclusion was wrong, or no longer holds. It is safe, because
// the member asks the others again at its next start.
//
// Reinstate returns the reasons that were recorded, or none if the directory was in use. The member must not be running.
func Reinstate(c config.Config) (reasons []string, err error) {
	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return datadir.Reinstate(c.Dir)
}
