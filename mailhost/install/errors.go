package install

// The CLI maps these error types to exit codes, so that scripts can tell
// failures apart.

// ConfigError indicates that a program on this host must be reconfigured before
// the command can succeed.
type ConfigError struct{ error }

// Unwrap returns the underlying error.
func (e ConfigError) Unwrap() error { return e.error }

// UsageError indicates an invalid option or argument.
type UsageError struct{ error }
