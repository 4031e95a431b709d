package loopback

import (
	"context"
	"encoding/json"
)

// Description is the output of "mailraft dev -o json". Scripts use it to find
// out where to send mail and which processes to stop.
type Description struct {
	Members   []ServerDescription `json:"members"`
	Domain    string              `json:"domain"`
	Databases json.RawMessage     `json:"databases"`

	Frontend *ServerDescription `json:"frontend,omitempty"`
}

// ServerDescription describes the process of a member or of the frontend.
type ServerDescription struct {
	Placement     // zero for the frontend
	PID       int `json:"pid"`
	Locations
}

// Locations holds the listen addresses and file paths of a member or frontend.
type Locations struct {
	SMTP   string `json:"smtp"`
	HTTP   string `json:"http"`
	Socket string `json:"socket"` // admin socket; empty for a frontend
	Config string `json:"config"` // configuration file
	Dir    string `json:"dir"`    // data and log directory
}

// Describe returns the cluster's addresses, paths, process IDs and databases.
// It fetches the databases from a running member, and returns the rest even if
// that fails.
func (b *Boundary) Describe(ctx context.Context) (Description, error) {
	d := Description{Domain: b.Domain}
	for _, m := range b.Members {
		d.Members = append(d.Members, ServerDescription{Placement: m.Placement, PID: m.PID(), Locations: m.Locations})
	}
	if f := b.Frontend; f != nil {
		d.Frontend = &ServerDescription{PID: f.PID(), Locations: f.Locations}
	}
	var list struct {
		Items json.RawMessage `json:"items"`
	}
	err := b.Get(ctx, "/v1/databases", &list)
	d.Databases = list.Items
	return d, err
}
