"""The shop's pages of the admin: to look at what the jobs did."""

# ModelAdmin is generic in the stubs, not at run time.
# mypy: disable-error-code="type-arg"

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from backwave_django import operations
from backwave_django.admin import BackwaveJobsAdminMixin
from testproject.shop.models import Customer, Invoice, Order, OrderLine, Payment, Product


class OrderLineInline(admin.TabularInline):
    """The lines, on the order's page."""

    model = OrderLine
    extra = 0
    # A job writes this. As a field of the form, its old value would be saved again.
    readonly_fields = ["shipped_at"]


@admin.register(Order)
class OrderAdmin(BackwaveJobsAdminMixin, admin.ModelAdmin):
    """Orders, newest first, each with its jobs."""

    list_display = ["number", "customer", "placed_at", "receipt_sent_at"]
    list_select_related = ["customer"]
    search_fields = ["number", "customer__name", "customer__email"]
    date_hierarchy = "placed_at"
    readonly_fields = ["receipt_sent_at"]  # A job writes this too.
    inlines = [OrderLineInline]


@admin.register(Customer)
class CustomerAdmin(admin.ModelAdmin):
    """Customers by name. Staff can stop and erase the jobs that a customer owns."""

    list_display = ["name", "email"]
    search_fields = ["name", "email"]
    readonly_fields = ["status_of_jobs"]
    actions = ["close", "erase", "reopen"]

    @admin.display(description="Jobs")
    def status_of_jobs(self, customer: Customer) -> str:
        """Return whether the customer's work runs, is stopped or is erased."""
        if not customer.pk:
            return "open"
        status = operations.owner_status(customer)
        return f"{status} {status.obstacle}"

    @admin.action(description="Stop the jobs of these customers", permissions=["change"])
    def close(self, request: HttpRequest, customers: QuerySet[Customer]) -> None:
        """Close each customer."""
        for customer in customers:
            operations.close_owner(customer, actor=request.user.get_username())
        self.message_user(request, "Workers are cancelling their jobs.")

    @admin.action(description="Erase the jobs of these customers", permissions=["delete"])
    def erase(self, request: HttpRequest, customers: QuerySet[Customer]) -> None:
        """Erase each customer's jobs, after a minute in which a reopening can call that off."""
        for customer in customers:
            operations.erase_owner(customer, after="1 minute", actor=request.user.get_username())
        self.message_user(request, "Workers will erase their jobs in a minute.")

    @admin.action(description="Let the jobs of these customers run again", permissions=["change"])
    def reopen(self, request: HttpRequest, customers: QuerySet[Customer]) -> None:
        """Reopen each customer."""
        for customer in customers:
            operations.reopen_owner(customer, actor=request.user.get_username())
        self.message_user(request, "Their new jobs will run.")


@admin.register(Product)
class ProductAdmin(admin.ModelAdmin):
    """Products by SKU."""

    list_display = ["sku", "name", "unit_price"]
    search_fields = ["sku", "name"]


@admin.register(Payment)
class PaymentAdmin(admin.ModelAdmin):
    """Confirmed charges."""

    list_display = ["reference", "order", "amount", "transaction", "charged_at"]
    list_select_related = ["order"]
    search_fields = ["reference", "transaction"]


@admin.register(Invoice)
class InvoiceAdmin(admin.ModelAdmin):
    """Written invoices."""

    list_display = ["file_name", "order", "written_at"]
    list_select_related = ["order"]
    search_fields = ["file_name"]
