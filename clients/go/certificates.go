package tallymq

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"sync"
)

// useCertificateFiles makes each new connection read Config.CertFile and Config.KeyFile, if those are set.
func (c *Client) useCertificateFiles() error {
	if c.config.CertFile == "" {
		return nil
	}
	load := func() (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(c.config.CertFile, c.config.KeyFile)
		return &pair, err
	}
	current, err := load()
	if err != nil {
		return fmt.Errorf("the CertFile and KeyFile cannot be used: %w", err)
	}
	var mu sync.Mutex
	c.config.TLS = cmp.Or(c.config.TLS.Clone(), &tls.Config{})
	c.config.TLS.ClientSessionCache = nil // A resumed session would keep the old certificate.
	c.config.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if renewed, err := load(); err == nil {
			current = renewed
		} else { // A renewal may have replaced only one of the files so far.
			c.logRarely(slog.LevelWarn, "", "tallymq: Config.CertFile and KeyFile cannot be used, so the last "+
				"certificate is kept", "error", err)
		}
		return current, nil
	}
	return nil
}
