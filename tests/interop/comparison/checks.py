"""Runs checks concurrently and reports each of them."""

import itertools

from driver.report import expect

# The limit for a whole check. Its single steps have shorter limits and report what they waited for.
CHECK_SECONDS = 180


class Checks:
    def __init__(self, report, tasks):
        self.report, self.tasks = report, tasks

    def __call__(self, route, what, coroutine):
        """Starts a check. The caller awaits it only if later steps depend on it."""
        return self.tasks.create_task(self.report.check(route, what, coroutine, CHECK_SECONDS))

    async def same(self, routes, what, scenario):
        """Checks that `scenario` returns the same list for every route as for the first."""
        direct, *others = routes
        expected = []

        async def record():
            expected.extend(await scenario(direct))

        async def compare(route):
            for got, wanted in itertools.zip_longest(await scenario(route), expected):
                expect(got, wanted)

        if await self(direct, what, record()):
            for route in others:
                self(route, what, compare(route))
