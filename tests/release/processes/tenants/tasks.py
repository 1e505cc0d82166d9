from django.tasks import task

import backwave_django as backwave


@task
def hello():
    return "hello"


@backwave.job("tenants.returning")
def plain(text):
    return text
