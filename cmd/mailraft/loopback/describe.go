package loopback

import (
	"context"
	"encoding/json"
)

// Description is the output of "mailraft dev -o json". It tells scripts where to send mail, and which
// processes they can stop.
type Description struct {
	Members   []ServerDescription `json:"members"`
	Domain    string              `json:"domain"`
	Databases json.RawMessage     `json:"databases"`

	FrontEnd *ServerDescription `json:"front_end,omitempty"`
}

// ServerDescription describes the process of a member or of the front end.
type ServerDescription struct {
	Place     // empty for the front end
	PID   int `json:"pid"`
	Locations
}

// Locations are the addresses and files of a member or a front end.
type Locations struct {
	SMTP   string `json:"smtp"`
	HTTP   string `json:"http"`
	Socket string `json:"socket"` // for the commands of administrators; a front end has none
	Config string `json:"config"` // path of the configuration file
	Dir    string `json:"dir"`    // has the data and the log
}

// Describe returns the addresses, files and processes of the boundary.
func (b *Boundary) Describe(ctx context.Context) (Description, error) {
	d := Description{Domain: b.Domain}
	for _, m := range b.Members {
		d.Members = append(d.Members, ServerDescription{Place: m.Place, PID: m.PID(), Locations: m.Locations})
	}
	if f := b.FrontEnd; f != nil {
		d.FrontEnd = &ServerDescription{PID: f.PID(), Locations: f.Locations}
	}
	var list struct {
		Items json.RawMessage `json:"items"`
	}
	err := b.Get(ctx, "/v1/databases", &list)
	d.Databases = list.Items
	return d, err
}
