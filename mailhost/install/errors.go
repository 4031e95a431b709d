package install

// Scripts tell the causes of a failure apart by the exit code. The command line chooses that code by the types in this file.

// ConfigError means that the settings of a program on this host must be changed before the command can succeed.
type ConfigError struct{ error }

// Unwrap returns the cause.
func (e ConfigError) Unwrap() error { return e.error }

// UsageError means that an option has an invalid value.
type UsageError struct{ error }
