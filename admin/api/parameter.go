package api

// Parameter is a cluster-wide setting, such as a timeout. Many parameters are
// modeled on Microsoft Exchange Server, whose values are included for
// comparison.
type Parameter struct {
	Name     string   `json:"name"`
	Value    string   `json:"value"`
	Default  string   `json:"default"`
	Exchange string   `json:"exchange,omitempty"` // Exchange Server's value, if it has an equivalent
	Doc      string   `json:"doc"`
	Allowed  string   `json:"allowed"`           // description of the valid values, such as "1s to 90d"
	Choices  []string `json:"choices,omitempty"` // the valid values, if the parameter is an enumeration
}

// ParameterRequest is the body of POST /v1/parameters.
type ParameterRequest struct {
	ChangeRequest
	Set    map[string]string `json:"set,omitempty"`    // new values by name; an empty value restores the default
	Preset string            `json:"preset,omitempty"` // "exchange" applies Exchange Server's values
	// The cluster name, to confirm a change that would immediately delete or
	// bounce mail.
	Confirm string `json:"confirm,omitempty"`
}
