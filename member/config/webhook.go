package config

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"

	"mailraft/deliver/webhook"
	"mailraft/internal/mail"
)

// Webhook is an HTTP endpoint for an application's events. It isn't replicated,
// because URLs often contain tokens, and because an administrator of the API
// shouldn't be able to choose where members connect.
type Webhook struct {
	URL string `toml:"url"`
	// SecretFile holds the signing secrets, one per line, as whsec_BASE64. It's read
	// for every event, so changing it doesn't require a restart.
	SecretFile string `toml:"secret-file"`
}

// minSecretBytes keeps a password or placeholder from being taken for a secret.
const minSecretBytes = 16

// validate checks w without reading its file. The error doesn't repeat the URL.
func (w Webhook) validate(name string) error {
	u, err := url.Parse(w.URL)
	switch {
	case !mail.IsSafeName(name):
		return errors.New("the name may only contain letters, digits, dots, hyphens and underscores")
	case err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "":
		return errors.New("url: must be an https:// or http:// URL")
	case w.SecretFile == "":
		return errors.New("secret-file: required")
	case strings.HasPrefix(w.SecretFile, "whsec_"): // the error from opening it would be replicated
		return errors.New("secret-file: must be the path of a file, not the secret itself")
	}
	return nil
}

// Endpoint loads the named webhook.
func (d *Deliver) Endpoint(name string) (webhook.Endpoint, error) {
	w, ok := d.Webhooks[name]
	if !ok {
		return webhook.Endpoint{}, fmt.Errorf("[deliver.webhook.%s] is missing from the configuration", name)
	}
	secrets, err := readWebhookSecrets(w.SecretFile)
	if err != nil {
		return webhook.Endpoint{}, fmt.Errorf("deliver.webhook.%s: secret-file: %w", name, err)
	}
	return webhook.Endpoint{URL: w.URL, Secrets: secrets}, nil
}

func readWebhookSecrets(file string) (secrets [][]byte, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	const hint = `create one with: echo "whsec_$(openssl rand -base64 32)"`
	for word := range strings.FieldsSeq(strings.TrimPrefix(string(text), "\ufeff")) {
		secret, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(strings.TrimPrefix(word, "whsec_"), "="))
		if err != nil || len(secret) < minSecretBytes {
			return nil, fmt.Errorf("%s: each line must be whsec_ and at least %d bytes in base64; %s", file, minSecretBytes, hint)
		}
		secrets = append(secrets, secret)
	}
	if len(secrets) == 0 {
		return nil, fmt.Errorf("%s has no secret; %s", file, hint)
	}
	return secrets, nil
}
