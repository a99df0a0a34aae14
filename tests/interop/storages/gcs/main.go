// A Google Cloud Storage for tests: fake-gcs-server, whose XML API only reads, with the XML API's writes in front of it.
//
// Objects, conditions, ranges and listings are the fake's own. A write of the XML API becomes one of the JSON API, and
// the parts of an upload wait here until it is completed (https://cloud.google.com/storage/docs/xml-api/overview).
// Callers may be anybody: tokens are not looked at.
package main

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync"

	"github.com/fsouza/fake-gcs-server/fakestorage"
)

type front struct {
	fake http.Handler

	mutex sync.Mutex
	// Parts by upload and number.
	uploads map[string]map[int][]byte
	begun   int
}

func main() {
	address := flag.String("address", "127.0.0.1:4443", "host and port to listen on")
	bucket := flag.String("bucket", "", "the bucket that there is")
	flag.Parse()
	host, _, err := net.SplitHostPort(*address)
	if err != nil {
		log.Fatal(err)
	}
	// Without a port it answers at any: a proxy may stand between.
	fake, err := fakestorage.NewServerWithOptions(fakestorage.Options{NoListener: true, PublicHost: host})
	if err != nil {
		log.Fatal(err)
	}
	fake.CreateBucketWithOpts(fakestorage.CreateBucketOpts{Name: *bucket})
	log.Fatal(http.ListenAndServe(*address, &front{fake: fake.HTTPHandler(), uploads: map[string]map[int][]byte{}}))
}

func (f *front) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	upload := query.Get("uploadId")
	switch {
	case r.Method == http.MethodPost && query.Has("uploads"):
		f.begin(w)
	case r.Method == http.MethodPut && upload != "":
		f.part(w, r, upload, query.Get("partNumber"))
	case r.Method == http.MethodPost && upload != "":
		f.complete(w, r, upload)
	case r.Method == http.MethodDelete && upload != "":
		f.mutex.Lock()
		delete(f.uploads, upload)
		f.mutex.Unlock()
		w.WriteHeader(http.StatusNoContent)
	case r.Method == http.MethodPut:
		if f.write(w, r, r.Body) {
			w.WriteHeader(http.StatusOK)
		}
	default:
		f.fake.ServeHTTP(w, r)
	}
}

// write makes an object by the JSON API and sets the headers of the XML API's answer; false if it was refused, with the
// answer sent.
func (f *front) write(w http.ResponseWriter, r *http.Request, body io.Reader) bool {
	bucket, name, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	query := url.Values{"uploadType": {"media"}, "name": {name}}
	if generation := r.Header.Get("x-goog-if-generation-match"); generation != "" {
		query.Set("ifGenerationMatch", generation)
	}
	target := fmt.Sprintf("/upload/storage/v1/b/%s/o?%s", url.PathEscape(bucket), query.Encode())
	asked := httptest.NewRequest(http.MethodPost, target, body)
	asked.Header.Set("Content-Type", r.Header.Get("Content-Type"))
	answer := httptest.NewRecorder()
	f.fake.ServeHTTP(answer, asked)
	if answer.Code != http.StatusOK {
		http.Error(w, answer.Body.String(), answer.Code)
		return false
	}
	var object struct{ Etag, Generation string }
	if err := json.Unmarshal(answer.Body.Bytes(), &object); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return false
	}
	w.Header().Set("ETag", strconv.Quote(object.Etag))
	w.Header().Set("x-goog-generation", object.Generation)
	return true
}

func (f *front) begin(w http.ResponseWriter) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	f.begun++
	id := strconv.Itoa(f.begun)
	f.uploads[id] = map[int][]byte{}
	fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%s</UploadId></InitiateMultipartUploadResult>", id)
}

func (f *front) part(w http.ResponseWriter, r *http.Request, upload, number string) {
	body, err := io.ReadAll(r.Body)
	at, wrong := strconv.Atoi(number)
	f.mutex.Lock()
	defer f.mutex.Unlock()
	parts := f.uploads[upload]
	if err != nil || wrong != nil || parts == nil {
		http.Error(w, "NoSuchUpload", http.StatusNotFound)
		return
	}
	parts[at] = body
	w.Header().Set("ETag", fmt.Sprintf(`"%s-%d"`, upload, at))
}

func (f *front) complete(w http.ResponseWriter, r *http.Request, upload string) {
	var wanted struct {
		Part []struct{ PartNumber int }
	}
	err := xml.NewDecoder(r.Body).Decode(&wanted)
	f.mutex.Lock()
	parts := f.uploads[upload]
	delete(f.uploads, upload)
	f.mutex.Unlock()
	whole := []byte{}
	for _, part := range wanted.Part {
		bytes, there := parts[part.PartNumber]
		if !there {
			http.Error(w, "InvalidPart", http.StatusBadRequest)
			return
		}
		whole = append(whole, bytes...)
	}
	if err != nil || parts == nil {
		http.Error(w, "NoSuchUpload", http.StatusNotFound)
		return
	}
	if f.write(w, r, bytes.NewReader(whole)) {
		fmt.Fprintf(w, "<CompleteMultipartUploadResult><ETag>%s</ETag></CompleteMultipartUploadResult>", w.Header().Get("ETag"))
	}
}
