// Like authenticate.py, with franz-go and only a client certificate.
//
//	authenticate BOOTSTRAP AUTHORITY KEY_AND_CERTIFICATE
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func act(config *tls.Config, action, topic, group string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	options := []kgo.Opt{kgo.SeedBrokers(os.Args[1]), kgo.DialTLSConfig(config)}
	if action == "consume" {
		options = append(options, kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return "", err
	}
	defer client.Close()
	if action == "produce" {
		return "ok", client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("value")}).FirstErr()
	}
	fetches := client.PollRecords(ctx, 1)
	if err := fetches.Err(); err != nil {
		return "", err
	}
	return "ok " + string(fetches.Records()[0].Value), client.CommitUncommittedOffsets(ctx)
}

func main() {
	authority, err := os.ReadFile(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	own, err := tls.LoadX509KeyPair(os.Args[3], os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
	config.RootCAs.AppendCertsFromPEM(authority)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		task := strings.Split(lines.Text(), "\t")
		outcome, err := act(config, task[0], task[4], task[5])
		if refusal := (*kerr.Error)(nil); errors.As(err, &refusal) {
			outcome = refusal.Message
		} else if err != nil {
			outcome = err.Error()
		}
		fmt.Println(outcome)
	}
}
