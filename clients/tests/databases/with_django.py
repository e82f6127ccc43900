"""A Django project with `ATOMIC_REQUESTS`. Each view but the two `by-the-page` leaves out a rule, and is a control."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import models
from django.db.transaction import atomic, non_atomic_requests
from django.http import HttpResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View
from dynamo_elector import Elector
from steps import charge_card, pause_if_asked

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "ATOMIC_REQUESTS": True}},
    DEBUG_PROPAGATE_EXCEPTIONS=True,  # so that gunicorn logs them
    ROOT_URLCONF=__name__,
)
app = get_wsgi_application()
elector = Elector()


class Customer(models.Model):
    is_charged = models.BooleanField()

    class Meta:
        app_label = "shop"
        db_table = "customers"


def charge_unless_charged(stored):
    if stored.is_charged:
        return

    charge_card(stored.id)
    with atomic():
        stored.is_charged = True
        stored.save()


def read_inside_the_block(request, customer):
    get_object_or_404(Customer, id=customer)
    pause_if_asked(request, "before-the-lock")
    with elector.lock(f"customer/{customer}", wait=30):
        charge_unless_charged(Customer.objects.get(id=customer))
    pause_if_asked(request, "after-the-lock")
    return HttpResponse()


@non_atomic_requests
def by_the_page(request, customer):
    return read_inside_the_block(request, customer)


@method_decorator(non_atomic_requests, name="dispatch")
class ByThePage(View):
    def post(self, request, customer):
        return read_inside_the_block(request, customer)


@non_atomic_requests
def early_object(request, customer):
    early = get_object_or_404(Customer, id=customer)
    pause_if_asked(request, "before-the-lock")
    with elector.lock(f"customer/{customer}", wait=30):
        charge_unless_charged(early)
    return HttpResponse()


def atomic_request(request, customer):
    return read_inside_the_block(request, customer)


class MarkedMethod(View):
    @method_decorator(non_atomic_requests)
    def post(self, request, customer):
        return read_inside_the_block(request, customer)


urlpatterns = [
    path("by-the-page/<int:customer>", by_the_page),
    path("class-by-the-page/<int:customer>", ByThePage.as_view()),
    path("early-object/<int:customer>", early_object),
    path("atomic-request/<int:customer>", atomic_request),
    path("marked-method/<int:customer>", MarkedMethod.as_view()),
]
