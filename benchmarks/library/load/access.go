package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"time"

	"tallymq.example/tallymq"
)

// newClient adds TLS, an access key and a timeout to a configuration if the variables of benchmarks/access.py are set.
// It uses only fields that earlier libraries have too.
func newClient(config tallymq.Config) (*tallymq.Client, error) {
	if os.Getenv("TALLYMQ_TLS_CA") == "" {
		return tallymq.NewClient(config)
	}
	authority, authorityErr := os.ReadFile(os.Getenv("TALLYMQ_TLS_CA"))
	own, ownErr := tls.LoadX509KeyPair(os.Getenv("TALLYMQ_TLS_CERT"), os.Getenv("TALLYMQ_TLS_KEY"))
	key, keyErr := os.ReadFile(os.Getenv("TALLYMQ_CREDENTIAL_FILE"))
	limit, limitErr := time.ParseDuration(os.Getenv("TALLYMQ_TIMEOUT"))
	if err := errors.Join(authorityErr, ownErr, keyErr, limitErr); err != nil {
		return nil, err
	}
	config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
	config.TLS.RootCAs.AppendCertsFromPEM(authority)
	config.Token = func(context.Context) (string, error) { return string(key), nil }
	config.Timeout = limit
	return tallymq.NewClient(config)
}
