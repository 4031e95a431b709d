package api

import "mailraft/internal/mail"

// These types wrap the objects and lists in replies. Any member answers from its own copy of the replicated state,
// which may be a little behind, so each reply says which state it was made from.

// One is the reply to a request for one object.
type One[T any] struct {
	AsOf
	Item T `json:"item"`
}

// AsOf identifies the state that a reply was made from.
type AsOf struct {
	Index uint64    `json:"as_of_index"` // index of the last log entry in it
	Time  mail.Time `json:"as_of_time"`  // time of the boundary at that entry
}

// List is the reply to a request for a list.
type List[T any] struct {
	AsOf
	Items []T  `json:"items"`
	More  bool `json:"more,omitempty"` // there are more items than the limit allows
	// Unreachable names the members that were asked for items and did not reply. Items may be missing then.
	// A reply with one item per line has neither this field nor More.
	Unreachable []string `json:"unreachable_members,omitempty"`
}

// TypeLines is the media type of lists with one JSON object per line.
const TypeLines = "application/jsonl"
