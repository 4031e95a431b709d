package api

// Parameter is a setting that applies to all members, such as a timeout. Many parameters are modeled on those of
// Microsoft Exchange Server, so its value is shown for comparison.
type Parameter struct {
	Name     string   `json:"name"`
	Value    string   `json:"value"`
	Default  string   `json:"default"`
	Exchange string   `json:"exchange,omitempty"` // value in Exchange Server, if it has such a parameter
	Doc      string   `json:"doc"`
	Allowed  string   `json:"allowed"`           // describes the valid values, such as "1s to 90d"
	Choices  []string `json:"choices,omitempty"` // all valid values, if the parameter is a choice between words
}

// ParameterOrder is the body of POST /v1/parameters.
type ParameterOrder struct {
	Order
	Set    map[string]string `json:"set,omitempty"`    // values by name; an empty value restores the default
	Preset string            `json:"preset,omitempty"` // "exchange" sets the values of Exchange Server
	// name of the boundary, to accept that the change deletes or returns mail at once
	Consent string `json:"consent,omitempty"`
}
