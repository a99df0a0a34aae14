"""The life cycle of an archive on stand-ins for the vendors of S3 services, and the refusal of servers that break a promise of S3."""

from harness import stand_in_buckets as services
from harness.life_cycle import WithBucket
from harness.workplace import START_SECONDS, Failure


class WithStandIn(WithBucket):
    def start(self, service: type[services.Service], is_versioned: bool = False) -> None:
        self.bucket = services.StandIn(service)
        self.addCleanup(self.bucket.close)
        self.bucket.is_versioned = is_versioned
        self.enterContext(self.bucket.as_proxy())
        self.start_source(self.bucket.url_of, self.bucket.read_all)

    def assert_new_log_is_refused(self, message: str) -> None:
        with self.assertRaisesRegex(Failure, message):
            self.log_start(self.source)
        with self.assertRaisesRegex(Failure, message):
            self.place.tikv_pitr(*self.serve_command(self.source), timeout=START_SECONDS)


class Vendors(WithStandIn):
    def test_alibaba_oss(self) -> None:
        self.start(services.AlibabaOss)
        self.run_life_cycle()

    def test_alibaba_oss_with_versioning_needs_a_single_writer(self) -> None:
        self.start(services.AlibabaOss, is_versioned=True)
        self.assert_new_log_is_refused("(?s)PITR1206.*versioning")
        self.run_life_cycle(single_writer=True)

    def test_a_log_continues_on_alibaba_oss_after_versioning_was_enabled(self) -> None:
        self.start(services.AlibabaOss)
        self.start_serve()
        self.wait_restorable()

        self.bucket.is_versioned = True
        self.stop_serve()
        self.start_serve()
        at = self.keep_logging(0)
        self.assert_restores(self.url, at)
        found = self.check()
        self.assertNotIn("fail", found)
        self.assertRegex(found.get("warn", ""), "versioning|conditional")

        self.stop_serve()
        keep = "keep", "before-upgrade", "-s", self.url, "--at", at
        with self.assertRaisesRegex(Failure, "(?s)PITR1206.*versioning.*--single-writer"):
            self.json(*keep)
        self.log_start(self.source, "--single-writer")
        self.json(*keep)
        self.assertEqual([pin["name"] for pin in self.json("keep", "-s", self.url)["held"]], ["before-upgrade"])

    def test_tencent_cos(self) -> None:
        self.start(services.TencentCos)
        self.run_life_cycle()

    def test_a_cos_bucket_without_its_provider_names_the_option(self) -> None:
        self.start(services.TencentCos)
        self.url = self.url.replace("provider=tencent&", "")
        self.assertIn("force-path-style=false", self.check()["fail"])

    def test_a_throttled_deletion_is_no_missing_permission(self) -> None:
        self.start(services.ThrottledDeletion)
        self.assertEqual(list(self.check()), ["ok"])

    def test_a_versioned_bucket_needs_a_lifecycle_rule(self) -> None:
        self.start(services.Service, is_versioned=True)
        self.assertIn("noncurrent versions", self.check()["warn"])

    def test_huawei_obs_needs_a_single_writer(self) -> None:
        self.start(services.HuaweiObs)
        self.assert_new_log_is_refused("PITR1206")
        self.run_life_cycle(single_writer=True)

    def test_cloudflare_r2(self) -> None:
        self.flush_interval = "3s"
        self.start(services.CloudflareR2)
        self.run_life_cycle()


class BrokenPromises(WithStandIn):
    def assert_refused(self, service: type[services.Service]) -> None:
        self.start(service)
        self.assertIn("fail", self.check())
        self.assert_new_log_is_refused("PITR1210")

    def test_a_listing_that_lacks_a_new_object_is_refused(self) -> None:
        self.assert_refused(services.StaleListing)

    def test_a_listing_that_has_a_deleted_object_is_refused(self) -> None:
        self.assert_refused(services.ListingOfDeleted)

    def test_a_stale_read_after_an_overwrite_is_refused(self) -> None:
        self.assert_refused(services.StaleRead)

    def test_an_ignored_range_is_refused(self) -> None:
        self.assert_refused(services.IgnoredRange)

    def test_a_server_without_multipart_uploads_is_refused(self) -> None:
        self.assert_refused(services.NoMultipart)

    def test_a_limit_on_the_size_of_requests_is_refused(self) -> None:
        self.assert_refused(services.BodyLimit)
        self.assertIn("client_max_body_size", self.check()["fail"])

    def test_a_running_log_continues_although_a_probe_fails(self) -> None:
        self.start(services.Service)
        self.start_serve()
        self.wait_restorable()

        self.stop_serve()
        self.bucket.RequestHandlerClass = services.NoMultipart
        self.start_serve()
        self.wait_restorable()
        self.assertIn("fail", self.check())
