import backwave_django as backwave


@backwave.job("racer.echo")
def echo(value):
    return value


@backwave.job("racer.debounced", unique="debounce", debounce=0.01, max_wait=0.1)
def debounced(value):
    return value
