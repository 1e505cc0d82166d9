"""The check of functions that resume reports their mistakes, and no correct function."""

import runpy
import sys
from textwrap import indent

import pytest
from django.core import checks
from django.test.utils import isolate_apps

HEAD = """\
import logging
from decimal import Decimal

from django.contrib.auth.models import Group, User
from django.core import mail
from django.core.mail import EmailMessage, send_mail
from django.db import transaction

import backwave_django as backwave

logger = logging.getLogger(__name__)
charge = backwave.job("resumable.charge")(lambda pk: None)
keyed = backwave.job("resumable.keyed", unique="all", if_duplicate="reject")(lambda pk: None)
"""
FUNCTION = '@backwave.job("resumable.job")\ndef job(ids, ctx=backwave.context()):\n'
WAIT = '\nctx.snooze("pause", 60)'
LOOP = "\nfor chunk in ctx.chunks(ids):\n  with chunk as rows:\n    "
GATHER = '\nparts = ctx.gather("all", [charge.s(row) for row in rows])\n'
INNER_LOOP = "\n  for chunk in ctx.chunks(ids):\n    with chunk as rows:\n      "
PAGES = "for page in ids[ctx.position or 0 :]:\n  with ctx.checkpoint(page + 1):\n    "
SAVE = "\n  with ctx.checkpoint({}):\n    pass\n  charge.enqueue(item)"
AFTER = "start = ctx.position or 0\nfor item in User.objects.filter(pk__{}=start):"
CURSOR = "cursor = ctx.position\nwhile True:\n  item = fetch(cursor)"
ZIP = "return list(zip(rows, parts))"

WRONG = [
    "charge.enqueue(7)  # here" + WAIT,
    "job_id = charge.options(delay=5).enqueue(7).id  # here" + WAIT,
    "charge.s(7).enqueue()  # here\nif ids:\n  ctx.wait_for('ok', timeout=5)",
    "if not ids:\n  return\ncharge.on_commit(7)  # here" + WAIT,
    "ctx.snooze('first', 1)\nGroup.objects.create(name='a')  # here" + WAIT,
    "with transaction.atomic():\n  Group.objects.bulk_create(ids)  # here" + WAIT,
    "send_mail('a', 'b', None, ids)  # here\nbackwave.current().snooze('pause', 1)",
    "from django.core.mail import mail_admins\nmail_admins('a', 'b')  # here" + WAIT,
    "mail.send_mail('a', 'b', None, ids)  # here" + WAIT,
    "message = EmailMessage('a')\nmessage.send()  # here" + WAIT,
    f"total = 0{LOOP}total += len(rows)  # here\nreturn total",
    f"total, n = Decimal(0), 0{LOOP}total = total + sum(rows)  # here\nctx.output = total",
    f"n = 0{LOOP}n += 1  # here\ntext = f'{{n}} rows'\nsend_mail(text, '', None, [])",
    f"found = []{LOOP}found.extend(rows)  # here\nGroup.objects.bulk_create(found)",
    f"n = 0{LOOP}n += 1  # here\nuser = User.objects.get()\nuser.n = n\nuser.save()",
    f"rows = User.objects.filter(is_active=True){GATHER}{ZIP}  # here",
    f"rows = list(User.objects.values_list('pk')[:9]){GATHER}{ZIP}  # here",
    f"user = User.objects.get()\nrows = user.groups.all(){GATHER}{ZIP}  # here",
    f"rows = User.objects.filter(last_name__in=ids){GATHER}{ZIP}  # here",
    "for chunk in ctx.chunks(User.objects.order_by('email')):  # here\n  pass",
    "rows = User.objects.order_by('-pk').filter()\nfor chunk in ctx.chunks(rows):  # here\n  pass",
    f"Group.objects.all().delete()  # here{LOOP}Group.objects.create(name=rows[0])",
    f"Group.objects.filter(name=ids).delete()  # here{LOOP}Group(name=ids).save()",
    f"with open(f'{{ids}}.csv', 'w') as file:  # here{INNER_LOOP}file.write(rows)",
    f"file = Path(ids).open('w')  # here\nout = csv.writer(file){LOOP}out.writerows(rows)",
    f"seen = {{}}{LOOP}seen[rows[0]] = 2  # here\nreturn len(seen)",
    f"found = set(){LOOP}found.update(rows)  # here\nreturn sorted(found)",
    f"found = list(){LOOP}found.insert(0, rows)  # here\nfor pk in found:\n  charge.enqueue(pk)",
    f"by = {{}}{LOOP}by.setdefault(1, []).append(rows)  # here\nctx.output = by",
    f"by = defaultdict(int){LOOP}by[rows[0]] += 1  # here\nreturn by[1]",
    f"by = {{'ok': 0}}{LOOP}by['ok'] = by.get('ok') + 1  # here\nreturn by",
    f"seen = set(){LOOP}if 1 not in seen: seen.add(1)  # here\nreturn len(seen)",
    "Group(name='a').save()  # here" + WAIT,
    "group = Group(name='a')\ngroup.save()  # here" + WAIT,
    "for pk in ids:\n  charge.enqueue(pk)  # here" + WAIT,
    "for pk in range(3):\n  charge.enqueue(pk)  # here\n  ctx.snooze(f'{pk}', 1)",
    "for group in Group.objects.all():\n  charge.enqueue(group.pk)  # here" + WAIT,
    "handles = [charge.enqueue(pk) for pk in ids]  # here" + WAIT,
    f"{PAGES}pass\n  charge.enqueue(page)  # here",
    f"{PAGES}pass\n  send_mail('a', 'b', None, [page])  # here",
    AFTER.format("gt") + SAVE.format("item.pk") + "  # here",
    "for item in range((ctx.position or 0) + 1, 9):" + SAVE.format("item") + "  # here",
    "for item in fetch(ctx.position):" + SAVE.format("item.next_page") + "  # here",
    CURSOR + "\n  cursor = item.next" + SAVE.format("cursor") + "  # here",
    f"n, by = 0, {{}}{LOOP}n += 1\n    by['n'] = n  # here\nreturn by",
]
CORRECT = [
    "ctx.snooze('pause', 60)\ncharge.enqueue(7)",
    "ctx.remember('a', charge.enqueue, 7)\nctx.remember('b', lambda: charge.enqueue(7))" + WAIT,
    "def pay():\n  charge.enqueue(7)\nctx.remember('pay', pay)" + WAIT,
    "keyed.enqueue(7)\ncharge.options(unique='k', if_duplicate='reject').enqueue(7)" + WAIT,
    "charge.options(**ids).enqueue(7)" + WAIT,
    "charge = keyed\ncharge.enqueue(7)" + WAIT,
    "if not Group.objects.exists():\n  Group.objects.create()" + WAIT,
    "Group.objects.first() or Group.objects.create()" + WAIT,
    "if Group.objects.exists():\n  return\nGroup.objects.create()" + WAIT,
    "try:\n  Group.objects.create()\nexcept Exception:\n  pass" + WAIT,
    "Group.objects.all().delete()\nGroup.objects.create()" + WAIT,
    "Group.objects.bulk_create(ids, ignore_conflicts=True)\nGroup.objects.get_or_create()" + WAIT,
    "client.orders.create()\nrequests.post('url')" + WAIT,
    "charge.enqueue(7)\nasyncio.gather()\nalarm.snooze()\nctx.wait(1)",
    "call = charge.s(7)\nctx.gather('all', [call])",
    f"n = 0{LOOP}n += 1\ntext = f'{{n}}'\nlogger.info(text)\nctx.progress(n)\nreport(n)",
    f"n = Group.objects.count(){LOOP}n += len(rows)\nreturn n",
    f"before = Group.objects.count()\nn = 0{LOOP}n += len(rows)\nreturn before + n",
    f"n = 0{LOOP}n += 1\nn = Group.objects.count()\nreturn n",
    f"new = []{LOOP}new.extend(rows)\n    Group.objects.bulk_create(new)\n    new.clear()",
    f"n = 0{LOOP}n += 1\n  if n > 9:\n    raise backwave.Snooze(1)",
    "n = 0\nfor chunk in ids.chunks():\n  n += 1\nreturn n",
    f"rows = ctx.remember('rows', lambda: list(User.objects.all())){GATHER}{ZIP}",
    f"rows = User.objects.filter(pk__in=ids).order_by('pk'){GATHER}{ZIP}",
    f"rows = User.objects.filter(username__in=ids).order_by('pk'){GATHER}{ZIP}",
    f"seen = []{LOOP}new = rows not in seen\n    seen.append(rows)\n    keyed.enqueue(new)",
    f"rows = User.objects.all(){GATHER}return [part.output for part in parts]",
    "for chunk in ctx.chunks(User.objects.order_by('email').order_by('id')):\n  pass",
    "for chunk in ctx.chunks(list(User.objects.order_by('email'))):\n  pass",
    "for chunk in ctx.chunks(User.objects.order_by('email').iterator()):\n  pass",
    f"ctx.remember('a', lambda: Group.objects.all().delete()){LOOP}Group.objects.create()",
    f"if ctx.attempt == 1:\n  Group.objects.all().delete(){LOOP}Group.objects.create()",
    f"Group.objects.filter(name='old').delete(){LOOP}Group.objects.create(name='new')",
    f"User.objects.all().delete(){LOOP}Group.objects.create()",
    f"with open(ids, 'a') as file:{INNER_LOOP}file.write(rows)",
    f"with open(f'{{ctx.attempt}}.csv', 'w') as file:{INNER_LOOP}file.write(rows)",
    f"with open(ids, 'w') as file:\n  file.write('started'){LOOP}print(rows)",
    f"rates = {{}}{LOOP}if 1 not in rates: rates[1] = fetch()\n    charge.enqueue(rates[1])",
    f"rates = {{}}{LOOP}rate = rates.setdefault(1, fetch())\n    charge.enqueue(rate)",
    f"rates = {{}}{LOOP}charge.enqueue(rates.setdefault(1, fetch()))",
    f"rates = {{}}{LOOP}if 1 not in rates: rates[1] = fetch()\nreturn convert(ids, rates)",
    f"fields = {{}}{LOOP}fields['name'] = rows[0]\n    Group.objects.create(**fields)",
    f"found = set()\nload(found){LOOP}found.update(rows)\nreturn len(found)",
    f"found = set(){LOOP}found.update(rows)\nreturn found | read_earlier()",
    f"found = set(){LOOP}found.update(rows)\nlogger.info('%s', found)",
    "Group(pk=1, name='a').save()\nGroup.objects.get().save()" + WAIT,
    "group = Group(name='a')\ngroup.id = 7\ngroup.save()" + WAIT,
    "for pk in ids:\n  ctx.remember(f'{pk}', charge.enqueue, pk)\n  keyed.enqueue(pk)" + WAIT,
    "for pk in ids:\n  if is_done(pk):\n    continue\n  charge.enqueue(pk)" + WAIT,
    "for user in User.objects.filter(is_active=False):\n  charge.enqueue(user.pk)" + WAIT,
    "for chunk in ctx.chunks(ids):\n  charge.enqueue(1)" + WAIT,
    f"{PAGES}charge.enqueue(page)\n  logger.info('done')\nsend_mail('a', 'b', None, ids)",
    f"{PAGES}pass\n  if page == 9:\n    break\n  keyed.enqueue(page)",
    f"{LOOP[1:]}pass\n  charge.enqueue(rows)",
    "for item in range(ctx.position or 0, len(ids) + 1):" + SAVE.format("item"),
    AFTER.format("gte") + SAVE.format("item.pk"),
    AFTER.format("gt") + SAVE.format("item.pk - 1"),
    CURSOR + SAVE.format("cursor") + "\n  cursor = item.next",
    f"headers = {{}}{LOOP}headers['Token'] = log_in()\nreturn fetch(headers=headers)",
    f"fields = {{'site': 'a'}}{LOOP}fields.update(name=rows[0])\ncharge.enqueue(render(fields))",
    f"found = set()\nload(into=found){LOOP}found.update(rows)\nreturn len(found)",
]


@pytest.fixture
def check(tmp_path):
    """Declare a module's jobs, and assert that exactly the lines with ``# here`` are reported."""

    def check_module(code):
        path = tmp_path / "jobs.py"
        path.write_text(HEAD + code + "\n")
        runpy.run_path(str(path))
        errors = [error for error in checks.run_checks(tags=["backwave"]) if str(path) in error.msg]
        lines = enumerate(path.read_text().splitlines(), start=1)
        marked = [number for number, line in lines if line.endswith("# here")]
        assert len(errors) == len(marked), errors
        for error, number in zip(errors, marked, strict=True):
            assert (error.id, error.is_serious()) == ("backwave.E120", True)
            assert f"line {number} of" in error.msg
            assert error.hint

    return check_module


@pytest.mark.parametrize("body", WRONG)
def test_mistake_is_reported_with_its_line(check, body):
    check(FUNCTION + indent(body, "  "))


@pytest.mark.parametrize("body", CORRECT)
def test_correct_function_is_not_reported(check, body):
    check(FUNCTION + indent(body, "  "))


def test_async_functions_and_classes_are_read(check):
    check("""
@backwave.job("resumable.async")
async def job(context=backwave.context()):
    await charge.aenqueue(7)  # here
    await context.asnooze("pause", 60)

@backwave.job("resumable.class")
class Job:
    def __init__(self, ctx: backwave.JobContext):
        self.ctx = ctx

    def run(self):
        charge.enqueue(7)  # here
        self.ctx.snooze("pause", 60)
""")


@pytest.mark.parametrize(
    "body", ["lazy.create()" + WAIT, "lazy.enqueue()" + WAIT, "for _ in ctx.chunks(lazy): pass"]
)
def test_lazy_object_is_not_evaluated(check, body):
    head = "from django.utils.functional import SimpleLazyObject\n"
    check(head + "lazy = SimpleLazyObject(lambda: 1 / 0)\n" + FUNCTION + indent(body, "  "))


def test_function_without_source_is_left_alone(check):
    check(f"exec({FUNCTION + indent('charge.enqueue(7)' + WAIT, '  ')!r})")


@pytest.mark.slow
def test_celery_task_before_a_wait_is_reported_unless_it_may_drop_duplicates(check):
    check("""
import celery

class Once(celery.Task):
    def apply_async(self, *args, **kwargs): ...

app = celery.Celery("resumable", set_as_current=False)

@app.task(shared=False)
def plain(): ...

@app.task(shared=False, base=Once)
def once(): ...

@backwave.job("resumable.celery")
def job(ctx=backwave.context()):
    plain.delay()  # here
    plain.apply_async(countdown=5)  # here
    once.delay()
    ctx.snooze("pause", 60)
""")


def test_lazily_imported_job_is_found(check, tmp_path, monkeypatch):
    module = "import backwave_django as b\nrefund = b.job('resumable.refund')(lambda: None)\n"
    (tmp_path / "lazy_refunds.py").write_text(module)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "lazy_refunds", None)
    del sys.modules["lazy_refunds"]
    head = "lazy from lazy_refunds import refund\nlazy from not_installed import other\n"
    check(head + FUNCTION + indent("other.enqueue()\nrefund.enqueue()  # here" + WAIT, "  "))


@isolate_apps("django.contrib.auth")
def test_order_of_a_composite_key_is_not_reported(check):
    check("""
from django.db import models

class Line(models.Model):
    pk = models.CompositePrimaryKey("order", "number")
    order = models.IntegerField()
    number = models.IntegerField()

    class Meta:
        app_label = "auth"

@backwave.job("resumable.lines")
def job(ctx=backwave.context()):
    for chunk in ctx.chunks(Line.objects.order_by("order", "number")):
        pass
    for chunk in ctx.chunks(Line.objects.order_by("order", "-number")):  # here
        pass
""")
