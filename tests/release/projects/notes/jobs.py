from django.contrib.auth.models import Group

import backwave_django as backwave


@backwave.job
def create_group(name: str) -> int:
    return Group.objects.create(name=name).pk


backwave.add_schedule("nightly", "0 3 1 1 *", job=create_group.s("nightly"))
