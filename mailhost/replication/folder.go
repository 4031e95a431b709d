package replication

import (
	"maps"
	"slices"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file has the counters of folders, which "doveadm mailbox status" prints.

// folders has the status of both sides.
type folders [2]status

// mapUIDNext returns the higher UIDNext of both sides for the GUID of each folder.
func (f folders) mapUIDNext() map[string]number {
	next := map[string]number{}
	for _, ofSide := range f {
		for _, one := range ofSide {
			next[one.GUID] = max(next[one.GUID], one.UIDNext)
		}
	}
	return next
}

// status has the folders of one mailbox by their names.
type status map[string]folder

type folder struct {
	Name          string `json:"mailbox"`
	GUID          string `json:"GUID"`
	UIDValidity   number `json:"UIDValidity"`
	UIDNext       number `json:"UIDNext"`
	Messages      number `json:"Messages"`
	HighestModSeq number `json:"HighestModSeq"` // rises with each change of the folder (RFC 7162)
	IsExpunged    bool   `json:"IsExpunged"`    // it is the folder for deleted mail, mail.ExpungedFolder
}

// number is a counter, or a time in seconds.
type number = mailbox.Number

// listNames returns the names of the folders in a fixed order, so that a test can repeat a history command by command.
func (now status) listNames() []string { return slices.Sorted(maps.Keys(now)) }

func (now status) byGUID() map[string]folder {
	found := map[string]folder{}
	for _, f := range now {
		found[f.GUID] = f
	}
	return found
}

// findExpunged returns the folder for deleted mail, or the zero folder.
func (now status) findExpunged() folder {
	for _, f := range now {
		if f.IsExpunged {
			return f
		}
	}
	return folder{}
}

func (now status) countMessages() (count number) {
	for _, f := range now {
		count += f.Messages
	}
	return count
}

// countShown returns the number of messages that the user sees.
func (now status) countShown() number { return now.countMessages() - now.findExpunged().Messages }

// countGone returns a number that rises whenever a message leaves a folder. Each message has taken a UID.
func (now status) countGone() (count number) {
	for _, f := range now {
		count += f.UIDNext - 1 - f.Messages
	}
	return count
}
